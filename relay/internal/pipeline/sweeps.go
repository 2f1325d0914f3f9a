package pipeline

import (
	"context"
	"crypto/rand"
	"slices"
	"sync/atomic"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/store/sweep"
	"outbox-relay/outbox/event"
)

// A sweep asks for its rows through WAL, so that every earlier insert has been handled when the request arrives. The message has only
// a random token, and the ids stay in memory. So it needs neither a signature nor a privilege, and a later session ignores it.

// sweepPrefix is that of a request's logical message.
const sweepPrefix = "outbox-relay sweep"

// sweeps connects the sweeper's goroutine with the reader's.
type sweeps struct {
	outstanding atomic.Pointer[sweepRequest] // nil: there is none
	hasMark     atomic.Bool                  // see TakeMark
	wake        chan struct{}                // see SweepWanted; has room for one
}

// sweepRequest has the rows that a sweep has found.
type sweepRequest struct {
	token      string
	idsByTable [][]string
	recorded   uint64   // how many events of the tracker were recorded before the sweep: it can't judge the rows of later ones
	done       chan int // receives how many rows were published; has room for one
}

// dropSent removes the rows that were in flight during the sweep, or were sent since.
func (r *sweepRequest) dropSent(sent *sentRows) {
	for i, ids := range r.idsByTable {
		r.idsByTable[i] = slices.DeleteFunc(ids, func(id string) bool { return sent.hasSince(id, r.recorded) })
	}
	r.idsByTable = slices.DeleteFunc(r.idsByTable, func(ids []string) bool { return len(ids) == 0 })
}

// SweepRows implements housekeeping.SweptRows. One goroutine at a time may call it.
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

// TakeMark implements housekeeping.SweptRows.
func (p *Pipeline) TakeMark() bool { return p.reader.sweeps.hasMark.Swap(false) }

// SweepWanted receives when a command waits for the relay.
func (p *Pipeline) SweepWanted() <-chan struct{} { return p.reader.sweeps.wake }

// noteMark has all tables swept at once.
func (s *sweeps) noteMark() {
	s.hasMark.Store(true)
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// takeRequest returns the outstanding request if the message is its own, and otherwise nil.
func (s *sweeps) takeRequest(m logicalMessage) *sweepRequest {
	request := s.outstanding.Load()
	if request == nil || string(m.prefix) != sweepPrefix || string(m.content) != request.token || !s.outstanding.CompareAndSwap(request, nil) {
		return nil
	}
	return request
}

// handleSweep publishes the rows of a request. Its transaction has no events, and the rows take their positions from it.
func (r *reader) handleSweep(request *sweepRequest) error {
	if err := r.publishWaiting(); err != nil {
		return err
	}
	request.dropSent(r.follower.sent)
	if r.first.due {
		request.idsByTable = nil // the slot is still to deliver events that the stream has
	}
	e := &r.decoder.Event
	published, err := r.fromTable.publishSwept(request.idsByTable, event.Position{Commit: e.Position.Commit}, e.Commit)
	request.done <- published
	return err
}

// publishSwept publishes those of the rows that are still pending, in batches that follow the position, and returns their number.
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
