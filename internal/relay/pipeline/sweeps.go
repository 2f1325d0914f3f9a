package pipeline

import (
	"context"
	"crypto/rand"
	"slices"
	"sync/atomic"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox/sweep"
)

// With OUTBOX_FOLLOW=rows, the relay periodically searches the table for pending rows. This search is called a sweep.
//
// A sweep can find rows that the slot is about to deliver. To avoid sending them twice, the relay writes a logical message to
// WAL, and waits until the slot delivers it. Then the relay publishes the rows that are still pending.
//
// The message needs no signature. It contains only a random token, and the session ignores tokens that it doesn't know.

// sweepPrefix is the prefix of the logical message that the relay writes to WAL after a search for pending rows.
const sweepPrefix = "outbox-relay sweep"

// sweeps is the state that housekeeping.Sweeper shares with the goroutine that reads the slot.
type sweeps struct {
	// outstanding holds the result of the latest search for pending rows, while that result waits for the slot to catch up.
	// Otherwise it is nil.
	outstanding atomic.Pointer[sweepRequest]
	// hasMark is true if the slot has delivered a mark that the sweeper hasn't acted on yet. A mark is a WAL message by which a
	// command such as `outbox-relay wait` asks the relay to catch up.
	hasMark atomic.Bool
	// wake tells the sweeper to sweep now. It has a buffer of one.
	wake chan struct{}
}

// sweepRequest asks the slot's reader to publish the pending rows that the sweeper has found.
type sweepRequest struct {
	token      string
	idsByTable [][]string
	// recorded is the number of this session's events that the checkpoint covered when the search began. Rows of later events
	// can look pending to the search although they were already sent.
	recorded uint64
	// done receives the number of published rows. It has a buffer of one.
	done chan int
}

// dropSent removes already sent rows from the request. The search finds such rows if they are not yet marked as published.
func (r *sweepRequest) dropSent(sent *sentRows) {
	for i, ids := range r.idsByTable {
		r.idsByTable[i] = slices.DeleteFunc(ids, func(id string) bool { return sent.hasSince(id, r.recorded) })
	}
	r.idsByTable = slices.DeleteFunc(r.idsByTable, func(ids []string) bool { return len(ids) == 0 })
}

// SweepRows publishes the pending rows that the find callback returns, and reports how many it has published. It first lets the
// slot catch up: see housekeeping.SweptRows. It must not be called concurrently.
func (p *Pipeline) SweepRows(ctx context.Context, find func() [][]string, write func(prefix, content string) error) (int, error) {
	request := &sweepRequest{token: rand.Text(), done: make(chan int, 1)}
	_, request.recorded = p.publisher.tracker.Progress()
	if find != nil {
		request.idsByTable = find()
		request.dropSent(p.reader.follower.sent)
		if len(request.idsByTable) == 0 {
			return 0, nil
		}
	}
	p.reader.sweeps.outstanding.Store(request)
	defer p.reader.sweeps.outstanding.Store(nil)
	if err := write(sweepPrefix, request.token); err != nil {
		return 0, err
	}
	select {
	case published := <-request.done:
		return published, nil
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	}
}

// TakeMark reports whether the slot has delivered a mark since the last call. A mark is a WAL message by which a command such
// as `outbox-relay wait` asks the relay to catch up. TakeMark implements housekeeping.SweptRows.
func (p *Pipeline) TakeMark() bool { return p.reader.sweeps.hasMark.Swap(false) }

// SweepWanted returns a channel that signals when a command such as `wait` begins to wait for the relay. The sweeper should
// then search for pending rows at once.
func (p *Pipeline) SweepWanted() <-chan struct{} { return p.reader.sweeps.wake }

// noteMark makes the sweeper search all tables for pending rows at once. It is called for each mark: a WAL message by which a
// command such as `outbox-relay wait` asks the relay to catch up.
func (s *sweeps) noteMark() {
	s.hasMark.Store(true)
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// takeRequest removes and returns the outstanding sweepRequest if m contains that request's token. Otherwise it returns nil.
func (s *sweeps) takeRequest(m logicalMessage) *sweepRequest {
	request := s.outstanding.Load()
	if request == nil || string(m.prefix) != sweepPrefix || string(m.content) != request.token || !s.outstanding.CompareAndSwap(request, nil) {
		return nil
	}
	return request
}

// handleSweep publishes the pending rows that the sweeper has found. The sweeper writes a logical message after its search, and
// handleSweep runs when the slot delivers that message. The rows are published with that message's commit LSN.
func (r *reader) handleSweep(request *sweepRequest) error {
	r.beginPassingOn()
	defer r.endPassingOn()
	if err := r.publishWaiting(); err != nil {
		return err
	}
	request.dropSent(r.follower.sent)
	if r.first.due {
		// Publish nothing yet, because startup work such as a backfill must run first. If the rows stay pending, a later search
		// finds them again.
		request.idsByTable = nil
	}
	e := &r.decoder.Event
	published, err := r.fromTable.publishSwept(request.idsByTable, event.Position{Commit: e.Position.Commit}, e.Commit)
	request.done <- published
	return err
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
			batch, err := t.selectPending(record.TableBatch{Source: record.Sweep, Run: sweep.Run(asked), IDs: ids})
			if err != nil {
				return published, err
			}
			if len(batch.IDs) == 0 {
				continue
			}
			published += len(batch.IDs)
			batch.End = event.Position{Commit: at.Commit, Ordinal: uint64(published)}
			if err := t.journal.BeginBatch(t.publisher.ctx, batch); err != nil {
				return published, err
			}
			if err := t.publishBatch(batch, nil); err != nil {
				return published, err
			}
		}
	}
	return published, nil
}
