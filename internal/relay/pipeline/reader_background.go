package pipeline

import (
	"context"

	"outbox-relay/internal/event"
)

// backgroundFlush lets the reader keep reading the slot while queued events wait for the gate or for their holds. A second goroutine waits for the
// gate, and sends the events if the reader is waiting for the socket by then. It is idle with OUTBOX_FOLLOW=rows.
//
// The two goroutines take turns. Only the one that has the turn uses the queue, the publisher and reader.failed. The reader gives
// up its turn only before it reads from the socket, so the events of a backlog pay nothing for this.
type backgroundFlush struct {
	// turn has a token while neither goroutine has the turn.
	turn chan struct{}
	// isReadersTurn belongs to the reader's goroutine.
	isReadersTurn bool
	// awaited carries the first event of a queue that was empty before. Only its position and XID are set. The buffer has room for one.
	awaited chan event.Event
}

func newBackgroundFlush() backgroundFlush {
	return backgroundFlush{turn: make(chan struct{}, 1), isReadersTurn: true, awaited: make(chan event.Event, 1)}
}

// takeTurn gives the reader the turn, and returns the error that has ended the reading, if any.
func (r *reader) takeTurn() error {
	if !r.background.isReadersTurn {
		<-r.background.turn
		r.background.isReadersTurn = true
	}
	return r.failed
}

// yieldTurn ends the reader's turn.
func (r *reader) yieldTurn() {
	r.background.isReadersTurn = false
	r.background.turn <- struct{}{}
}

// requestFlush wakes the second goroutine for the queue's first event. If a request is still waiting, that one serves, since the
// goroutine doesn't rest until the queue is empty.
func (r *reader) requestFlush() {
	select {
	case r.background.awaited <- r.describeFirstQueued():
	default:
	}
}

func (r *reader) describeFirstQueued() event.Event {
	first := &r.queue.inserts[0].event
	return event.Event{Position: first.Position, XID: first.XID}
}

// flushInBackground is the second goroutine. It returns when ctx ends.
func (r *reader) flushInBackground(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case first := <-r.background.awaited:
			for hasMore := true; hasMore; {
				first, hasMore = r.flushWhenAdmitted(ctx, first)
			}
		}
	}
}

// flushWhenAdmitted waits until the gate admits an event, and publishes all that it admits by then. It returns the first event
// that is left.
func (r *reader) flushWhenAdmitted(ctx context.Context, first event.Event) (next event.Event, hasNext bool) {
	r.beginPassingOn()
	defer r.publisher.progress.passingOn.Add(-1)
	var err error
	if gate := r.publisher.gate; !gate.Admits(first.XID, first.Position.Commit) {
		err = gate.Await(ctx, first.XID, first.Position.Commit)
	}
	select {
	case <-r.background.turn:
		defer func() { r.background.turn <- struct{}{} }()
	case <-ctx.Done():
		return next, false
	}
	if r.failed != nil || ctx.Err() != nil {
		return next, false
	}
	if err == nil {
		err = r.queue.flushAdmitted()
	}
	r.publisher.sender.Flush()
	r.noteUnsent()
	if err != nil {
		r.fail(err)
		return next, false
	}
	if len(r.queue.inserts) == 0 {
		return next, false
	}
	return r.describeFirstQueued(), true
}
