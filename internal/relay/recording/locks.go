package recording

import (
	"context"
	"sync"
	"time"

	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// The recorder waits for a lock in short attempts. Each one that fails proves that Postgres answers, and that a lock is the only
// obstacle. One long attempt would look like a dead connection.

// lockProofValidity is how long a failed attempt counts as proof. The next one ends within two seconds.
const lockProofValidity = 5 * time.Second

// lockWait tracks a series of attempts that have failed because of a lock. Safe for concurrent use.
type lockWait struct {
	mu sync.Mutex
	// first and last are the times of the series' failures. last is zero if there is no series.
	first, last time.Time
}

func (w *lockWait) noteConflict() {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	if now.Sub(w.last) > lockProofValidity {
		w.first = now
	}
	w.last = now
}

func (w *lockWait) end() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.last = time.Time{}
}

// measure returns how long the wait has lasted, or 0 without a valid proof.
func (w *lockWait) measure() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.last) > lockProofValidity {
		return 0
	}
	return time.Since(w.first)
}

// retryLocked repeats the function for as long as it fails with a lock conflict. If the relay has several outbox tables, there
// are no retries: a locked table is skipped instead.
func (c *connection) retryLocked(ctx context.Context, do func() error) error {
	if c.db.Table.Several() {
		return do()
	}
	return postgres.RetryLocked(ctx, postgres.NoLockLimit, func() error {
		err := do()
		if postgres.IsLockConflict(err) {
			c.awaitWritable(ctx)
		}
		return err
	})
}

// awaitWritable returns when neither the checkpoints table nor the outbox is locked. Just repeating the failed statement would
// fill Postgres's log with lock timeouts during a long migration.
func (c *connection) awaitWritable(ctx context.Context) {
	table := c.db.Table
	for isLocked := true; isLocked; {
		c.lockWait.noteConflict()
		c.serveWaitingProbes(ctx)
		// An error can be ignored: if its cause persists, the caller's next attempt fails, too.
		isLocked, _ = mapping.AwaitWritable(ctx, c.db.SQL, table.Kept(postgres.CheckpointsTable), table.String())
	}
}

func (c *connection) serveWaitingProbes(ctx context.Context) {
	for {
		select {
		case probe := <-c.probes:
			probe.done <- probe.do(ctx, c.db)
		default:
			return
		}
	}
}
