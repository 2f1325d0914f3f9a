package inspect

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/replication"
)

// This file is the one way in which a command waits for the relay: it writes a mark into WAL, and watches until the relay
// has passed it.

const (
	// The pause between two looks grows from the first to the last: a relay that has caught up answers within milliseconds.
	firstPause = 4 * time.Millisecond
	lastPause  = 25 * time.Millisecond
	// markPause is the wait before another WAL mark is written. A relay that has started meanwhile may have missed the first mark.
	markPause = time.Second
)

// RelayWatch is a command's view of the relay. It uses the command's connection.
type RelayWatch struct {
	Progress checkpoint.Progress // as of the last look
	Slot     *replication.Slot   // as of the last look; nil: it does not exist
	Moved    time.Time           // when the relay was last seen to advance

	// Locks can explain why the relay doesn't advance. They are empty while it does.
	Locks []Lock

	// firstLookAt is by Postgres's clock.
	firstLookAt time.Time
	// hasSeenSlotLost is true once a look has found the slot missing, invalidated, in creation, or ahead of the checkpoint.
	hasSeenSlotLost bool
	// locksReadAt is the time of the last search for Locks.
	locksReadAt time.Time
	conn        *pgx.Conn
	table       outbox.Table
}

// WatchRelay returns a view that has not looked yet.
func WatchRelay(conn *pgx.Conn, table outbox.Table) *RelayWatch {
	return &RelayWatch{Moved: time.Now(), conn: conn, table: table}
}

// Look reads the checkpoint and the slot.
func (r *RelayWatch) Look(ctx context.Context) (err error) {
	before := r.Progress
	// The relay moves the checkpoint first. So if the slot is read first, it is ahead only if somebody else has moved it.
	if r.Slot, err = replication.FindSlot(ctx, r.conn, r.table.Slot); err != nil {
		return err
	}
	err = postgres.RetryLocked(ctx, postgres.CommandLockLimit, func() (err error) {
		r.Progress, err = checkpoint.NewStore(r.conn, r.table).Progress(ctx)
		return err
	})
	if err != nil {
		return err
	}
	cp := r.Progress.Checkpoint
	if r.Slot == nil || r.Slot.Lost() || cp != nil && (cp.Phase == record.Creating || r.Slot.Confirmed > cp.Confirmed) {
		r.hasSeenSlotLost = true
	}
	r.firstLookAt = cmp.Or(r.firstLookAt, r.Progress.At)
	if r.Progress.MovedSince(before) {
		r.Moved = time.Now()
		r.Locks = nil
	} else if min(time.Since(r.Moved), time.Since(r.locksReadAt)) >= postgres.CheckLockLimit {
		r.locksReadAt = time.Now()
		r.Locks, _ = FindLocks(ctx, r.conn, r.table) // a service may withhold pg_locks
	}
	return nil
}

// HasLostWAL reports whether WAL since the first look may never reach the relay. A backfill is no sign of that, since adding
// a table also starts one.
func (r *RelayWatch) HasLostWAL(ctx context.Context) (bool, error) {
	if r.hasSeenSlotLost || r.Progress.Checkpoint == nil {
		return r.hasSeenSlotLost, nil
	}
	facts, err := provenance.Read(ctx, r.conn, r.table) // the slot can be replaced between two looks
	return err == nil && facts.WALSkipped.After(r.firstLookAt), err
}

// IsStreaming reports whether the checkpoint exists, and no backfill comes first.
func (r *RelayWatch) IsStreaming() bool {
	return r.Progress.Checkpoint != nil && r.Progress.Checkpoint.Phase == record.Streaming
}

// IsRunning reports whether somebody reads the slot.
func (r *RelayWatch) IsRunning() bool { return r.Slot != nil && r.Slot.Active }

// HasRecorded reports whether everything that the slot delivers before the mark has an outcome.
func (r *RelayWatch) HasRecorded(mark pglogrepl.LSN) bool {
	return r.IsStreaming() && r.Progress.Checkpoint.Confirmed >= mark
}

// HasConfirmed reports whether the relay has also checked the publication for events that have passed it by, and then moved the
// slot. A slot that somebody else has made or moved proves nothing, so the checkpoint must agree.
func (r *RelayWatch) HasConfirmed(mark pglogrepl.LSN) bool {
	return r.HasRecorded(mark) && r.Slot != nil && r.Slot.Confirmed >= mark
}

// HasCarriedOut reports whether the relay is done with a request of this run. A request serves as its own mark.
func (r *RelayWatch) HasCarriedOut(run string, asked outbox.Asked) bool {
	return r.Progress.Passed(run, asked) || r.Slot != nil && r.Slot.Confirmed >= asked.End
}

// Mark writes a mark, and returns where it ends.
func (r *RelayWatch) Mark(ctx context.Context) (pglogrepl.LSN, error) {
	return postgres.RequestCatchUp(ctx, r.conn)
}

// Await looks at the relay until isDone says so, or fails. It repeats the mark while a relay runs.
func (r *RelayWatch) Await(ctx context.Context, isDone func() (bool, error)) error {
	marked := time.Now()
	for pause := firstPause; ; pause = min(pause+pause/4, lastPause) {
		if err := r.Look(ctx); err != nil {
			return err
		}
		if done, err := isDone(); done || err != nil {
			return err
		}
		if time.Since(marked) >= markPause && r.IsRunning() {
			if _, err := r.Mark(ctx); err != nil {
				return err
			}
			marked = time.Now()
		}
		if err := wait.For(ctx, pause); err != nil {
			return err
		}
	}
}
