package checkpoint

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
)

// Tracker is a tracker.Tracker of bounded size that goroutines share and can wait for. Methods without a
// comment do what those of the same name do there. Safe for concurrent use.
type Tracker struct {
	mu      sync.Mutex       // guards events
	events  *tracker.Tracker // that are read and not recorded yet
	bound   int              // how many there may be
	changed sync.Cond        // an event was recorded, or the context of a waiter has ended
	ready   chan struct{}    // see Ready; has room for one
}

// NewTracker returns a tracker for at most bound events. sequence is the checkpoint's sequence in the
// stream, and safe the slot's confirmed LSN.
func NewTracker(bound int, sequence uint64, safe pglogrepl.LSN) *Tracker {
	t := &Tracker{events: tracker.New(sequence, safe), bound: bound, ready: make(chan struct{}, 1)}
	t.changed.L = &t.mu
	return t
}

// Add adds an event, and blocks while the tracker is full. So the number of events that are stored and not
// recorded is bounded, and with it what a crash leaves to be matched.
func (t *Tracker) Add(ctx context.Context, pos event.Position, xid uint32, id []byte) (uint64, error) {
	return t.add(ctx, func() uint64 { return t.events.Add(pos, xid, id) })
}

// AddEmitted is Add for an event that has no row.
func (t *Tracker) AddEmitted(ctx context.Context, pos event.Position, xid uint32, id []byte) (uint64, error) {
	return t.add(ctx, func() uint64 { return t.events.AddEmitted(pos, xid, id) })
}

func (t *Tracker) add(ctx context.Context, add func() uint64) (uint64, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.events.Len() >= t.bound {
		if err := t.wait(ctx, func() bool { return t.events.Len() < t.bound }); err != nil {
			return 0, err
		}
	}
	return add(), nil
}

func (t *Tracker) SetVersion(index uint64, version rowversion.Version) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.events.SetVersion(index, version)
}

func (t *Tracker) SetChecksum(index uint64, checksum event.Checksum) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.events.SetChecksum(index, checksum)
}

func (t *Tracker) SetRefill(index uint64, item *tracker.RefillItem) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.events.SetRefill(index, item)
}

func (t *Tracker) SetCreated(index uint64, created time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.events.SetCreated(index, created)
}

func (t *Tracker) Cover(lsn pglogrepl.LSN) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.notify(t.events.Cover(lsn))
}

func (t *Tracker) Stored(index, sequence uint64, stop bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.notify(t.events.Stored(index, sequence, stop))
}

func (t *Tracker) Park(index uint64, rejected *tracker.Rejected) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.notify(t.events.Park(index, rejected))
}

func (t *Tracker) Skip(index uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.notify(t.events.Skip(index))
}

func (t *Tracker) Pass(sequence uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.notify(t.events.Pass(sequence))
}

func (t *Tracker) Batch(limit int, visible func(xid uint32) bool) tracker.Batch {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.events.Batch(limit, visible)
}

func (t *Tracker) Recorded(b tracker.Batch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.notify(t.events.Recorded(b))
	t.changed.Broadcast()
}

func (t *Tracker) Safe() pglogrepl.LSN {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.events.Safe()
}

func (t *Tracker) Ended() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.events.Ended()
}

func (t *Tracker) Len() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.events.Len()
}

func (t *Tracker) Progress() (added, recorded uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.events.Progress()
}

// Ready receives after something has changed that may be recorded or confirmed. One receive can stand for
// several changes.
func (t *Tracker) Ready() <-chan struct{} { return t.ready }

// notify makes Ready receive if there is something new. t.mu may be held.
func (t *Tracker) notify(ready bool) {
	if !ready {
		return
	}
	select {
	case t.ready <- struct{}{}:
	default:
	}
}

// WaitRecorded blocks until the event at index and everything before it is recorded, or ctx ends.
func (t *Tracker) WaitRecorded(ctx context.Context, index uint64) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.wait(ctx, func() bool {
		_, recorded := t.events.Progress()
		return index < recorded
	})
}

// WaitEmpty blocks until every event that was added is recorded, or ctx ends.
func (t *Tracker) WaitEmpty(ctx context.Context) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.wait(ctx, func() bool { return t.events.Len() == 0 })
}

// wait blocks until done holds or ctx ends. t.mu is held.
func (t *Tracker) wait(ctx context.Context, done func() bool) error {
	stop := context.AfterFunc(ctx, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.changed.Broadcast()
	})
	defer stop()
	for !done() {
		if err := context.Cause(ctx); err != nil {
			return err
		}
		t.changed.Wait()
	}
	return nil
}
