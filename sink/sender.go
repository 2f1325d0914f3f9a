package sink

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/nats-io/nats.go"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/outbox/event"
	"outbox-relay/sink/window"
)

// Sender takes the events of one session to JetStream. Chain has the contracts of its methods.
type Sender interface {
	Run(context.Context) error
	Publish(ctx context.Context, index uint64, e *event.Event) error
	PassedOver(ctx context.Context, index uint64, commit pglogrepl.LSN) error
	Flush()
	Drain(context.Context) error
	Fits(*event.Event) error
	Refresh(context.Context) error
	LargestEvent() int

	InFlight() (events, bytes int)
	Done() uint64
	Oldest() time.Time
	Underway() bool
	Interrupted() (since time.Time, why error)
}

// SessionSender is a Sender with the state that a session reports, or hands on to the next one.
type SessionSender interface {
	Sender
	Trial() window.Trial
	SharedSubject() string
}

// senderListener adds the methods for streams that the relay doesn't own. Of Listener, these need only Rejected and Resync.
type senderListener interface {
	Listener
	// HasRegularPublisher, which is for the chain, reports whether another publisher has come back after it was first seen.
	HasRegularPublisher() bool
	// StoredIn takes the place of Stored. It is called in the order of each aggregate only.
	StoredIn(stream string, s window.Stored)
	// Waiting says why the oldest event isn't stored, while others may overtake it; nil: that is over.
	Waiting(why *fault.Error)
	// IsParked reports whether an operator has parked the event.
	IsParked(context.Context, *event.Event) (bool, error)
	// RecentSubjects returns the subjects of some recent and pending rows.
	RecentSubjects(context.Context) ([]string, error)
}

// mappingFunc takes the fields of a route.Mapping, which stays out of the exported API.
type mappingFunc func(subject, stream string, isRemote bool)

// NewSender is NewSessionSender for a caller that ignores mappings.
func (c *Client) NewSender(from Origin, listener senderListener) Sender {
	return c.NewSessionSender(from, listener, func(string, string, bool) {})
}

// NewSessionSender returns a Chain or, with OUTBOX_STREAM_MODE=any, a sender for whichever streams have the events' subjects.
// That calls onMapping when a stream answers a subject that it isn't known to have, before the event's StoredIn.
func (c *Client) NewSessionSender(from Origin, listener senderListener, onMapping mappingFunc) SessionSender {
	if from.Stream.Name == route.AnyStream {
		return c.newAnySender(from, listener, onMapping)
	}
	return c.NewChain(from, listener)
}

// receiver is the side of a running sender that the connection calls.
type receiver interface {
	answer(*nats.Msg)
	fail(error)
	reconnected()
}

// attach passes the answers below an inbox, and the changes of the connection, to a sender.
func (c *Client) attach(inbox string, r receiver) (detach func(), err error) {
	acks, err := c.nc.Subscribe(inbox+">", r.answer)
	if err == nil {
		err = acks.SetPendingLimits(-1, -1) // fails only if the subscription has ended
	}
	if err != nil {
		return nil, fmt.Errorf("subscribe to acks: %w", err)
	}
	c.sender.Store(&r)
	return func() {
		c.sender.CompareAndSwap(&r, nil)
		_ = acks.Unsubscribe()
	}, nil
}

// awaitChange blocks until isDone holds or ctx ends. The condition's lock is held.
func awaitChange(ctx context.Context, changed *sync.Cond, isDone func() bool) error {
	stop := context.AfterFunc(ctx, func() {
		changed.L.Lock()
		defer changed.L.Unlock()
		changed.Broadcast()
	})
	defer stop()
	for !isDone() {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		changed.Wait()
	}
	return nil
}
