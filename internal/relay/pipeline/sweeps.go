package pipeline

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox/sweep"
)

// With OUTBOX_FOLLOW=rows, the relay periodically searches the table for pending rows. This search is called a sweep.
// It publishes its rows as a task (see tasks.go), so that none is also sent from the slot.

// sweeps is the state that housekeeping.Sweeper shares with the goroutine that reads the slot.
type sweeps struct {
	// hasCatchUp is true if the slot has delivered a catch-up request that the sweeper hasn't acted on yet.
	hasCatchUp atomic.Bool
	// wake tells the sweeper to sweep now. It has a buffer of one.
	wake chan struct{}
}

// dropSent removes the rows that were sent as the event with the given index or a later one. A search finds such rows while they
// are not yet marked as published.
func dropSent(idsByTable [][]string, sent *sentRows, since uint64) [][]string {
	for i, ids := range idsByTable {
		idsByTable[i] = slices.DeleteFunc(ids, func(id string) bool { return sent.hasSince(id, since) })
	}
	return slices.DeleteFunc(idsByTable, func(ids []string) bool { return len(ids) == 0 })
}

// SweepRows publishes the pending rows that the find callback returns, and reports how many it has published. It first lets the
// slot catch up: see housekeeping.SweptRows. It must not be called concurrently.
func (p *Pipeline) SweepRows(ctx context.Context, find func() [][]string, write func(prefix, content string) error) (int, error) {
	sent := p.reader.rowReader.sent
	_, recorded := p.publisher.tracker.Progress()
	var idsByTable [][]string
	if find != nil {
		idsByTable = dropSent(find(), sent, recorded)
		if len(idsByTable) == 0 {
			return 0, nil
		}
	}
	published := 0
	err := p.reader.tasks.runInOrder(ctx, write, func(at event.Position, asked time.Time) (err error) {
		published, err = p.reader.fromTable.publishSwept(dropSent(idsByTable, sent, recorded), at, asked)
		return err
	})
	// After an error, the task may still be running, so its result must not be read.
	if err != nil {
		return 0, err
	}
	return published, nil
}

// TakeCatchUp reports whether the slot has delivered a catch-up request since the last call. It implements housekeeping.SweptRows.
func (p *Pipeline) TakeCatchUp() bool { return p.reader.sweeps.hasCatchUp.Swap(false) }

// SweepWanted returns a channel that signals when a command such as `wait` begins to wait for the relay. The sweeper should
// then search for pending rows at once.
func (p *Pipeline) SweepWanted() <-chan struct{} { return p.reader.sweeps.wake }

// noteCatchUp makes the sweeper search all tables for pending rows at once. It is called for each catch-up request.
func (s *sweeps) noteCatchUp() {
	s.hasCatchUp.Store(true)
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// publishSwept publishes the rows that the sweeper has found, unless they are no longer pending. It returns how many it has
// published. Their messages all carry the commit LSN of the given position, and are numbered from 1.
//
// Each table gets its own batches, although these cost round trips. An older release takes an unfinished batch for one table's,
// so a rollback after a crash would repeat the events of the others.
func (t *tableRows) publishSwept(idsByTable [][]string, at event.Position, asked time.Time) (published int, err error) {
	for _, all := range idsByTable {
		for ids := range slices.Chunk(all, backfillRows) {
			if err := t.publisher.drain(); err != nil {
				return published, err
			}
			states, err := t.readStates(ids)
			if err != nil {
				return published, err
			}
			b := newBatch(sweepKind, sweep.Run(asked))
			for _, id := range ids {
				if states[id].Status == "pending" {
					b.addRow(id, states[id])
				}
			}
			if len(b.rows.IDs) == 0 {
				continue
			}
			published += len(b.rows.IDs)
			b.rows.End = event.Position{Commit: at.Commit, Ordinal: uint64(published)}
			if err := t.beginBatch(b); err != nil {
				return published, err
			}
		}
	}
	return published, nil
}
