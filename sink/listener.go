package sink

import (
	"context"

	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// Listener gets the outcomes of a Sender's events. Stored may be called while one of the other methods runs;
// those are called one at a time. An error that they return ends the sender.
type Listener interface {
	// Rejected is called if the server says that it can never store the event; everything before it is
	// stored then. The chain sends nothing until it returns, and leaves the event out after that. e is
	// valid until it returns.
	Rejected(ctx context.Context, index uint64, e *event.Event, reason string) error
	// CheckHold is called before each transmission, and does no I/O. It returns a *message.RejectedError if the event must be parked
	// because Rejected was called for an earlier one of its aggregate. It may be called while another method runs.
	CheckHold(*event.Event) error
	// Resync is called when the chain is interrupted and starts to compare itself with the stream.
	Resync(window.Reason)
	// IsParked reports whether an operator has parked the event.
	IsParked(context.Context, *event.Event) (bool, error)

	// The following methods are called only with OUTBOX_STREAM_MODE=own.

	// Stored is called once for each event that the stream has, in the order of the events. It is called
	// with the chain's lock held, so it must be quick and must not call the chain. What it gets is valid
	// until it returns.
	Stored(window.Stored)
	// Foreign is called before the chain continues after messages of other publishers, if those messages are gone or have the
	// relay's subjects.
	Foreign(ctx context.Context, messages int) error
	// Others is called before the chain continues after messages of other publishers on subjects of
	// their own, and with the zero value about every half minute while there are none.
	Others(ctx context.Context, seen window.Others) error
	// Accounted is called about every half minute while no event awaits its outcome. After the relay's last event, and up to
	// sequence, the stream has only messages of other publishers.
	Accounted(sequence uint64)
	// Claimed runs the callback look, and returns its error. Immediately afterwards, it checks that no other relay has taken over.
	// It is called before the chain sends an event that such a relay may have sent by now.
	Claimed(ctx context.Context, look func(context.Context) error) error
	// HasRegularPublisher reports whether another client publishes to the stream repeatedly.
	HasRegularPublisher() bool

	// The following methods are called only with OUTBOX_STREAM_MODE=any.

	// StoredIn is called instead of Stored. Only the calls for the same aggregate are in commit order.
	StoredIn(stream string, s window.Stored)
	// Reached is called before StoredIn if the stream's answer reveals a subject mapping in NATS.
	Reached(route.Mapping)
	// Waiting is called with the reason when the oldest event is stuck, but other events are still being published. It is
	// called with nil once nothing is failing.
	Waiting(why *fault.Error)
	// RecentSubjects returns the subjects of some recent and pending rows.
	RecentSubjects(context.Context) ([]string, error)
}
