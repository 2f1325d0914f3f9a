package recording

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/relay/internal/endpoints"
)

// trackStored returns a tracker with a stored event of each transaction.
func trackStored(t *testing.T, xids ...uint32) *checkpoint.Tracker {
	events := checkpoint.NewTracker(100, 0, 100)
	for _, xid := range xids {
		index, err := events.Add(t.Context(), event.Position{Commit: pglogrepl.LSN(100 * xid), Ordinal: 1}, xid, []byte("e"))
		if err != nil {
			t.Fatal(err)
		}
		events.Stored(index, index+1, true)
	}
	return events
}

// The row of a transaction that queries don't see yet would seem deleted, and would stay pending.
func TestNextBatch(t *testing.T) {
	for name, c := range map[string]struct {
		snapshot    string
		limit, want int
		hasMore     bool
	}{
		"all are visible":  {snapshot: "9:9:", want: 3},
		"the second isn't": {snapshot: "5:9:5", want: 1},
		"after a refusal":  {snapshot: "9:9:", limit: 2, want: 2, hasMore: true},
	} {
		snapshot, err := outbox.ParseSnapshot(c.snapshot)
		if err != nil {
			t.Fatal(err)
		}
		r := Recorder{tracker: trackStored(t, 4, 5, 6), conn: connection{db: &endpoints.Database{}}, rows: &rowWriter{refusals: refusals{limit: c.limit}}}
		if got, hasMore := r.nextBatch(outbox.State{Snapshot: snapshot}); len(got.Items) != c.want || hasMore != c.hasMore {
			t.Errorf("%s: the batch has %d events, and more: %t", name, len(got.Items), hasMore)
		}
	}
}

func TestPlanAdvance(t *testing.T) {
	before := event.Position{Commit: 100, Ordinal: 1}
	after := event.Position{Commit: 200, Ordinal: 1}
	oneEvent := tracker.Batch{Items: []tracker.Item{{ID: []byte("a:run")}}, Position: after, Last: []byte("a:run")}
	for name, c := range map[string]struct {
		finished tracker.Batch
		// rowsLeft is how many rows of the latest replay were not recorded yet.
		rowsLeft int
		want     checkpoint.Advance
		wantRow  string
	}{
		"only an LSN":           {rowsLeft: 1, want: checkpoint.Advance{Position: before}},
		"only others' messages": {finished: tracker.Batch{Last: []byte{}}, want: checkpoint.Advance{Position: before, MessageID: new("")}},
		"an insert whose id resembles the replay's": {finished: oneEvent, wantRow: "a:run",
			want: checkpoint.Advance{Position: after, MessageID: new("a:run")}},
		"a row of the replay": {finished: oneEvent, rowsLeft: 2, wantRow: "a",
			want: checkpoint.Advance{Position: after, MessageID: new("a:run"), Batch: checkpoint.BatchStep{Source: record.Replay, Rows: 1}}},
		"its last row": {finished: oneEvent, rowsLeft: 1, wantRow: "a",
			want: checkpoint.Advance{Position: after, MessageID: new("a:run"), Batch: checkpoint.BatchStep{Source: record.Replay, Rows: 1, Last: true}}},
	} {
		r := Recorder{at: recordedAt{position: before}, confirms: confirmations{delay: time.Minute},
			batch: record.TableBatch{Source: record.Replay, Run: "run", IDs: make([]string, 5), Done: 5 - c.rowsLeft}}
		c.finished.Sequence = 7
		c.finished.Safe = 208
		c.want.Sequence = 7
		c.want.Confirm = 208
		c.want.Keep = time.Minute
		if got, items := r.planAdvance(c.finished); !reflect.DeepEqual(got, c.want) || strings.Join(listIDs(items), " ") != c.wantRow {
			t.Errorf("%s: %+v for the rows %q, want %+v", name, got, listIDs(items), c.want)
		}
	}
}

// After a clean stop, the next start doesn't look for events in the stream. If a stop is wrongly recorded as clean, stored events are sent again.
func TestJudgeStop(t *testing.T) {
	unconfirmed := []confirmation{{lsn: 100}}
	for name, c := range map[string]struct {
		unrecorded             []uint32
		confirms               confirmations
		earlierEnd             pglogrepl.LSN
		isInFlight, hasChanged bool
		wantFlushed, wantClean bool
	}{
		"all is done":                 {earlierEnd: 100, wantFlushed: true, wantClean: true},
		"an outcome is unrecorded":    {unrecorded: []uint32{4}},
		"an LSN is unconfirmed":       {confirms: confirmations{pending: unconfirmed}},
		"it waits for its delay":      {confirms: confirmations{pending: unconfirmed, delay: time.Hour}, wantFlushed: true, wantClean: true},
		"the publication has changed": {confirms: confirmations{pending: unconfirmed}, hasChanged: true, wantFlushed: true, wantClean: true},
		"a message is in flight":      {isInFlight: true, wantFlushed: true},
		"an earlier session's may be": {earlierEnd: 101, wantFlushed: true},
	} {
		r := Recorder{tracker: trackStored(t, c.unrecorded...), confirms: c.confirms, earlierEnd: c.earlierEnd, publication: publication{changed: c.hasChanged}}
		if isFlushed, isClean := r.judgeStop(!c.isInFlight); isFlushed != c.wantFlushed || isClean != c.wantClean {
			t.Errorf("%s: flushed: %t, clean: %t", name, isFlushed, isClean)
		}
	}
}

func TestIsWorthConfirming(t *testing.T) {
	for name, c := range map[string]struct {
		at   recordedAt
		want bool
	}{
		"other tables have written WAL": {recordedAt{confirm: 100, ownEnd: 200}, true},
		"nothing is new":                {recordedAt{confirm: 5000}, false},
		"only the relay has written":    {recordedAt{confirm: 100, ownEnd: 5000 - ownNoise}, false},
		"the checkpoint is fresh":       {recordedAt{confirm: 100, written: time.Now().Add(time.Hour)}, false},
	} {
		r := Recorder{at: c.at}
		if got := r.isWorthConfirming(tracker.Batch{Safe: 5000}); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
