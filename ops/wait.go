package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/lsn"
	"outbox-relay/internal/wait"
	"outbox-relay/outbox"
	"outbox-relay/replication"
)

// Wait returns nil once every event that was committed before is published or parked, and its row says so: also those without a
// row, which no query finds. It returns an error if the relay has passed events without either.
func (a Admin) Wait(ctx context.Context) error {
	a.onlyReads = true
	return a.use(ctx, map[string]string{"lock_timeout": "0"}, func(conn *pgx.Conn) error {
		w := waiter{admin: a, conn: conn, relay: follower{table: a.Table, moved: time.Now()}, told: time.Now()}
		// Deferred events get their place in WAL first, so that they are before the mark.
		for _, step := range []func(context.Context) error{w.listPending, w.awaitDeferred, w.awaitMark, w.awaitPending} {
			if err := step(ctx); err != nil {
				return err
			}
		}
		return w.printVerdict(ctx)
	})
}

// waiter is the state of one Wait.
type waiter struct {
	admin   Admin
	conn    *pgx.Conn
	relay   follower
	told    time.Time     // when it last printed why it waits
	pending []pendingRows // rows that were pending at the start, and were not seen with an outcome since
}

// poll repeats check until it is done. Now and then it prints why it waits: the relay's state, or else check's reason.
func (w *waiter) poll(ctx context.Context, pause time.Duration, check func() (done bool, why string, err error)) error {
	for {
		if err := w.relay.look(ctx, w.conn); err != nil {
			return err
		}
		done, why, err := check()
		if done || err != nil {
			return err
		}
		if time.Since(w.told) >= tellPause {
			w.told = time.Now()
			if why := cmp.Or(w.relay.waiting(), why); why != "" {
				printLine(w.admin.Err, "%s", why)
			}
			// The relay writes no checkpoint for WAL that it may have caused itself, as it can take the first message for.
			if _, err := markWAL(ctx, w.conn); err != nil {
				return err
			}
		}
		if err := wait.For(ctx, pause); err != nil {
			return err
		}
	}
}

func (w *waiter) awaitDeferred(ctx context.Context) error {
	return w.poll(ctx, tablesPause, func() (bool, string, error) {
		found, err := findDeferred(ctx, w.conn, w.admin.Table)
		if len(found) == 0 {
			return true, "", err
		}
		return false, "waiting: " + found[0].Error(), nil
	})
}

// awaitMark writes a message to WAL, and waits until the relay has confirmed it to the slot: only then the publication was checked
// for events that have passed it by. A slot that somebody else has made or moved confirms nothing, so the checkpoint must say the same.
func (w *waiter) awaitMark(ctx context.Context) error {
	end, err := markWAL(ctx, w.conn)
	if err != nil {
		return err
	}
	return w.poll(ctx, lookPause, func() (bool, string, error) {
		slot, p := w.relay.slot, w.relay.progress
		c := p.Checkpoint
		return slot != nil && c != nil && c.Phase == record.Streaming && min(slot.Confirmed, c.Confirmed) >= end && p.Waiting == 0, unwritten(p), nil
	})
}

// printVerdict prints the events that the relay has passed, or that there are none.
func (w *waiter) printVerdict(ctx context.Context) error {
	a := w.admin
	finders := []finder{findSkips, a.findUnpublishedTables}
	if !a.NoBackfill {
		finders = append(finders, findUnknownStatuses)
	}
	found := findAll(ctx, w.conn, a.Table, finders...)
	for _, f := range found {
		printLine(a.Err, "%s", f.Error())
	}
	if len(found) > 0 {
		return errors.New("not every event committed before this command is known to be published")
	}
	if kept := w.relay.progress.Kept; kept > 0 {
		printLine(a.Out, "Parked events without a row, in outbox_relay_leftovers: %d.", kept)
	}
	if a.NoBackfill {
		printLine(a.Out, "OUTBOX_BACKFILL is false: rows that the slot doesn't deliver are left out.")
	}
	printLine(a.Out, "Every event committed before this command is published or parked.")
	return nil
}

// unwritten says why rows don't have their outcomes yet; empty: they do.
func unwritten(p checkpoint.Progress) string {
	switch {
	case p.Refused > 0:
		return "waiting: Postgres refuses to write the outcome of " + rows(int64(p.Refused)) + ": " + p.Refusal
	case p.Waiting > 0:
		return "waiting: " + rowsAre(int64(p.Waiting)) + " locked by the application, or not tried again yet: their outcome is written later"
	}
	return ""
}

// markWAL writes a message to WAL, and returns where it ends. For less than a kibibyte without events, the relay
// writes no checkpoint, so the message is longer.
func markWAL(ctx context.Context, conn *pgx.Conn) (end pglogrepl.LSN, err error) {
	text, err := postgres.Value[string](ctx, conn, `select pg_catalog.pg_logical_emit_message(true, 'outbox-relay wait', repeat(' ', 2048))::text`)
	if err != nil {
		return 0, fmt.Errorf("write a message to WAL: %w", err)
	}
	return lsn.Parse(text)
}

// Pauses of a command that follows the relay.
const (
	lookPause   = 25 * time.Millisecond  // between two looks at the relay's progress
	tablesPause = 500 * time.Millisecond // between two looks at all tables
	tellPause   = 3 * time.Second        // between two lines of progress, where there is no bar
	stallTime   = 10 * time.Second       // without an advance, until the progress says that something is wrong
)

// follower watches how far the relay comes.
type follower struct {
	table    outbox.Table
	progress checkpoint.Progress // as of the last look
	slot     *replication.Slot   // as of the last look; nil: it does not exist
	moved    time.Time           // when the relay was last seen to advance
	lost     bool                // the slot did not exist, or was made again: what was in WAL before may never reach the relay
}

func (f *follower) look(ctx context.Context, conn *pgx.Conn) (err error) {
	before := f.progress
	if f.progress, err = checkpoint.NewStore(conn, f.table).Progress(ctx); err != nil {
		return err
	}
	if f.slot, err = replication.FindSlot(ctx, conn, f.table.Slot); err != nil {
		return err
	}
	streams := func(p checkpoint.Progress) bool { return p.Checkpoint != nil && p.Checkpoint.Phase == record.Streaming }
	f.lost = f.lost || f.slot == nil || f.slot.WALStatus == "lost" || streams(before) && !streams(f.progress)
	if f.progress.MovedSince(before) {
		f.moved = time.Now()
	}
	return nil
}

// waiting says why the relay does not advance; empty: it does.
func (f *follower) waiting() string {
	p := f.progress
	stalled := time.Since(f.moved)
	switch {
	case f.slot == nil:
		return "waiting: slot " + f.table.Slot + " does not exist: start the relay"
	case !f.slot.Active:
		return "waiting: no relay reads from slot " + f.table.Slot + ": start it"
	case p.Checkpoint != nil && p.Checkpoint.Phase == record.Backfilling:
		return "waiting: the relay first publishes the rows that are older than its slot"
	case stalled > stallTime:
		return "waiting: the relay has got nowhere for " + span(stalled) + ": see its log"
	}
	return ""
}
