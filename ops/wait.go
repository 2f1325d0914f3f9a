package ops

import (
	"cmp"
	"context"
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

// Wait returns once every event that was committed before is published or parked, and its row says so: also those without a
// row, which no query finds. It writes a message to WAL, and waits until the relay has confirmed it to the slot: only
// then the publication was checked for events that have passed it by. A slot that somebody else has made or moved confirms
// nothing, so the checkpoint must say the same.
func (a Admin) Wait(ctx context.Context) error {
	return a.use(ctx, nil, func(conn *pgx.Conn) error {
		end, err := markWAL(ctx, conn)
		if err != nil {
			return err
		}
		relay, told := follower{table: a.Table, moved: time.Now()}, time.Now()
		for {
			if err := relay.look(ctx, conn); err != nil {
				return err
			}
			c := relay.progress.Checkpoint
			if relay.slot != nil && c != nil && c.Phase == record.Streaming && min(relay.slot.Confirmed, c.Confirmed) >= end && relay.progress.Waiting == 0 {
				fmt.Fprintln(a.Out, "Every event committed before this command is published or parked.")
				return nil
			}
			if time.Since(told) >= tellPause {
				told = time.Now()
				if why := cmp.Or(relay.waiting(), unwritten(relay.progress)); why != "" {
					fmt.Fprintln(a.Err, why)
				}
				// The relay writes no checkpoint for WAL that it may have caused itself, as it can take the first message for.
				if _, err := markWAL(ctx, conn); err != nil {
					return err
				}
			}
			if err := wait.For(ctx, lookPause); err != nil {
				return err
			}
		}
	})
}

// unwritten says why rows don't have their outcomes yet; empty: they do.
func unwritten(p checkpoint.Progress) string {
	switch {
	case p.Refused > 0:
		return "waiting: Postgres refuses to write the outcome of " + rows(int64(p.Refused)) + ": " + p.Refusal
	case p.Waiting > 0:
		return "waiting: the application holds " + rows(int64(p.Waiting)) + " locked: their outcome is written later"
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
	lookPause = 25 * time.Millisecond // between two looks at the relay's progress
	tellPause = 3 * time.Second       // between two lines of progress, where there is no bar
	stallTime = 10 * time.Second      // without an advance, until the progress says that something is wrong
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
