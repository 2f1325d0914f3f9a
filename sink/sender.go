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

// Sender publishes the events of one session to JetStream. Its methods are documented at Chain.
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

// SessionSender is a Sender with two more methods. Trial returns which event may have made NATS close the connection, for the
// next session. SharedSubject returns a subject of the stream that only other publishers use.
type SessionSender interface {
	Sender
	Trial() window.Trial
	SharedSubject() string
}

// senderListener extends Listener to serve both stream modes. With OUTBOX_STREAM_MODE=any, the sender calls only Rejected and
// Resync of the embedded Listener.
type senderListener interface {
	Listener
	// HasRegularPublisher reports whether another client publishes to the stream repeatedly. Only Chain calls it.
	HasRegularPublisher() bool
	// StoredIn is called instead of Listener.Stored with OUTBOX_STREAM_MODE=any. Only the calls for the same aggregate are in commit order.
	StoredIn(stream string, s window.Stored)
	// Waiting reports why the oldest event isn't stored yet, while other events continue. A nil argument clears the report.
	Waiting(why *fault.Error)
	// IsParked reports whether an operator has parked the event.
	IsParked(context.Context, *event.Event) (bool, error)
	// RecentSubjects returns the subjects of some recent and pending rows.
	RecentSubjects(context.Context) ([]string, error)
}

// mappingFunc receives a subject mapping. It takes separate fields, to keep the internal type route.Mapping out of the exported API.
type mappingFunc func(subject, stream string, isRemote bool)

// NewSender is like NewSessionSender, for a caller that doesn't need to learn of NATS subject mappings.
func (c *Client) NewSender(from Origin, listener senderListener) Sender {
	return c.NewSessionSender(from, listener, func(string, string, bool) {})
}

// NewSessionSender returns the sender for the configured OUTBOX_STREAM_MODE. In the mode "own", that is a Chain.
//
// In the mode "any", the sender calls onMapping when a stream answers for a subject that the stream isn't configured for. That
// call comes before the event's listener.StoredIn.
func (c *Client) NewSessionSender(from Origin, listener senderListener, onMapping mappingFunc) SessionSender {
	if from.Stream.Name == route.AnyStream {
		return c.newAnySender(from, listener, onMapping)
	}
	return c.NewChain(from, listener)
}

// receiver has the callbacks through which the connection notifies the running sender.
type receiver interface {
	answer(*nats.Msg)
	fail(error)
	reconnected()
}

// attach makes r receive the replies on subjects that start with inbox, and the notices of disconnects and reconnects.
func (c *Client) attach(inbox string, r receiver) (detach func(), err error) {
	acks, err := c.nc.Subscribe(inbox+">", r.answer)
	if err == nil {
		// Never drop acks as a slow consumer. This call fails only if the subscription has ended.
		err = acks.SetPendingLimits(-1, -1)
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

// awaitChange blocks until isDone returns true or ctx ends. The caller holds changed.L.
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
