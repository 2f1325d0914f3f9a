package recording

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
)

// fakeDatabase implements the ports of a round. It answers with the facts that a story has set, and prints the effects.
type fakeDatabase struct {
	state             outbox.State
	snapshot          string
	storedFingerprint string
	schemaErr         error
	isSeveral         bool
	heldWAL           int64
	comparisonTime    time.Duration
	limit, nearby     int
	refusesNext       bool
	isStreamInDoubt   bool

	// noted has the ids of the last call of writeNotes.
	noted   string
	handled pglogrepl.LSN
	output  []string
	// calls counts the calls that can fail. The one with the number failingCall does.
	calls, failingCall int
}

func (db *fakeDatabase) print(format string, args ...any) {
	db.output = append(db.output, fmt.Sprintf(format, args...))
}

// call prints an effect, unless its text is empty or the call fails.
func (db *fakeDatabase) call(effect string) error {
	db.calls++
	if db.calls == db.failingCall {
		db.print("fails")
		return errInjected
	}
	if effect != "" {
		db.print("  %s", effect)
	}
	return nil
}

func (db *fakeDatabase) takeSnapshot(effect string) (outbox.State, error) {
	if err := db.call(effect); err != nil {
		return outbox.State{}, err
	}
	state := db.state
	var err error
	state.Snapshot, err = outbox.ParseSnapshot(db.snapshot)
	return state, err
}

func (db *fakeDatabase) readState(context.Context) (outbox.State, error) {
	state, err := db.takeSnapshot("")
	state.Publication = ""
	return state, err
}

func (db *fakeDatabase) readFullState(context.Context) (outbox.State, error) {
	time.Sleep(db.comparisonTime)
	return db.takeSnapshot("compare the publication")
}

func (db *fakeDatabase) readStoredFingerprint(context.Context) (string, error) {
	return db.storedFingerprint, db.call("")
}

func (db *fakeDatabase) checkSchema(context.Context) error {
	if err := db.call(""); err != nil {
		return err
	}
	return db.schemaErr
}

func (db *fakeDatabase) hasSeveralTables() bool { return db.isSeveral }

func (db *fakeDatabase) measureHeldWAL(context.Context) (int64, error) {
	return db.heldWAL, db.call("read the slot")
}

func (db *fakeDatabase) getBatchLimit() int { return db.limit }

func (db *fakeDatabase) limitByPartitions(items []tracker.Item, _ string) int {
	return min(len(items), db.nearby)
}

func (db *fakeDatabase) writeNotes(_ context.Context, items []tracker.Item, run string) error {
	db.noted = strings.ReplaceAll(describeRows(items), ":"+run, "")
	return db.call("")
}

func describeRows(items []tracker.Item) string {
	ids := listIDs(items)
	if len(ids) > 3 {
		ids = []string{ids[0], "to", ids[len(ids)-1]}
	}
	return strings.Join(ids, " ")
}

func (db *fakeDatabase) writeOutcomes(_ context.Context, a checkpoint.Advance, items []tracker.Item) (bool, error) {
	if db.refusesNext {
		db.refusesNext = false
		return false, db.call("Postgres refuses a row")
	}
	text := fmt.Sprintf("write checkpoint: commit %d, LSN %d, sequence %d", a.Position.Commit, a.Confirm, a.Sequence)
	if a.MessageID != nil {
		text += fmt.Sprintf(" %q", *a.MessageID)
	}
	if len(items) > 0 {
		text += "; rows " + describeRows(items)
	}
	if a.Batch.Rows > 0 {
		text += fmt.Sprintf("; %d of the %s", a.Batch.Rows, a.Batch.Source)
	}
	if a.Keep.Delay > 0 {
		text += fmt.Sprint("; keep the old one for ", a.Keep.Delay)
	}
	if strings.ReplaceAll(describeRows(items), ":run", "") != db.noted {
		text += "; WITHOUT THEIR NOTES"
	}
	err := db.call(text)
	return err == nil, err
}

func (db *fakeDatabase) clearForeignFlag(context.Context) error {
	return db.call("clear the flag of other publishers")
}

func (db *fakeDatabase) markCleanStop(context.Context) error { return db.call("record a clean stop") }

func (db *fakeDatabase) noteState(outbox.State) {}

func (db *fakeDatabase) finishRound(context.Context, event.Position, outbox.State) error {
	return db.call("")
}

func (db *fakeDatabase) Confirm(lsn pglogrepl.LSN) { db.print("  confirm %d", lsn) }

func (db *fakeDatabase) ReportHandled(lsn pglogrepl.LSN) { db.handled = lsn }
