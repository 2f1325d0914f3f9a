// Package tracker decides what may be recorded, and which LSN may be confirmed to the slot. It follows each
// event from the moment it is read to the moment its outcome is recorded. It is pure: no I/O, no lock, no
// clock. A Tracker that several goroutines share needs a lock around it, which checkpoint.Tracker is. If a
// method returns ready, there may be something new to record or to confirm.
package tracker

import (
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
)

// Outcome is what became of an event.
type Outcome uint8

const (
	Pending Outcome = iota // the event was read, and has no outcome yet
	Stored                 // the stream has it
	Parked                 // it can't be published as it is; its row will say "failed"
	Skipped                // it was asked for, and is no longer to be published
)

// Rejected is an event that can't be published, and why. The event is a copy, since it is kept whole if its
// row is gone.
type Rejected struct {
	Event  event.Event
	Reason string
	// Hold is the aggregate whose hold the event joins when it is recorded. It is nil if the event joins none, or has joined already.
	Hold *event.Aggregate
}

// RefillItem describes a lost message that is sent again or given up. Recording it changes no row of the outbox.
type RefillItem struct {
	Lost record.LostMessage
	// As is the message that takes the lost one's place, without its sequence.
	As record.Message
}

// Item is one event between being read and being recorded.
type Item struct {
	Position event.Position
	XID      uint32 // its transaction, as Begin has it; 0: the event was read from the table, so it is visible
	ID       []byte // valid until the item's batch is recorded
	Outcome  Outcome
	Emitted  bool               // the event has no row
	Sequence uint64             // where the stream has it, if it is stored
	Rejected *Rejected          // set if it is parked
	Refill   *RefillItem        // set if it is part of a refill
	Version  rowversion.Version // the outcome is for a row with this version
	Checksum event.Checksum     // of the values in its message
	Created  time.Time          // its row's created_at, if that tells its partition; otherwise zero

	open bool          // the checkpoint can't be at this event: see Tracker.Stored
	safe pglogrepl.LSN // confirmable once this event and everything before it is recorded; 0: none
}

// Tracker holds the events that are read and not yet recorded, in commit
// order, and derives from them what may be recorded and confirmed.
//
// Invariants: only a contiguous prefix of events with an outcome is ever handed
// out for recording; an LSN becomes safe only when it was given to Cover and
// everything added before that call has been recorded; Safe never moves back.
type Tracker struct {
	// ring holds the items. Its size is a power of two, and index i is at i modulo the size. A recorded
	// item leaves the memory of its ID to the next one in its place.
	ring []Item
	// head is the index of the first item, and tail that of the next one to be added. Both count from the
	// tracker's beginning and never go back.
	head, tail uint64
	// sequence is that of the checkpoint: the stream has every recorded event up to there, and no other one.
	sequence uint64
	// passed is the sequence up to which others have published behind that; not higher: they haven't.
	passed uint64
	// safe is the highest LSN up to which every event is recorded.
	safe pglogrepl.LSN
}

// New returns an empty tracker. sequence is the checkpoint's sequence in the stream, and safe the slot's
// confirmed LSN.
func New(sequence uint64, safe pglogrepl.LSN) *Tracker {
	return &Tracker{ring: make([]Item, 1024), sequence: sequence, safe: safe}
}

// Add appends an event and returns its index. id is copied.
func (t *Tracker) Add(pos event.Position, xid uint32, id []byte) uint64 {
	if t.Len() == len(t.ring) {
		t.grow()
	}
	it := t.at(t.tail)
	*it = Item{Position: pos, XID: xid, ID: append(it.ID[:0], id...)}
	t.tail++
	return t.tail - 1
}

// AddEmitted is Add for an event that has no row. It is recorded only once its transaction is visible, too: what a look
// at the database says of WAL holds for no later transaction.
func (t *Tracker) AddEmitted(pos event.Position, xid uint32, id []byte) uint64 {
	index := t.Add(pos, xid, id)
	t.at(index).Emitted = true
	return index
}

// SetVersion says which version of its row the event has. It must come before the event's outcome.
func (t *Tracker) SetVersion(index uint64, version rowversion.Version) {
	if index >= t.head && index < t.tail {
		t.at(index).Version = version
	}
}

// SetChecksum says which values the event's message has. It must come before the event's outcome.
func (t *Tracker) SetChecksum(index uint64, checksum event.Checksum) {
	if index >= t.head && index < t.tail {
		t.at(index).Checksum = checksum
	}
}

// SetRefill says that the event is part of a refill. It must come before the event's outcome.
func (t *Tracker) SetRefill(index uint64, item *RefillItem) {
	if index >= t.head && index < t.tail {
		t.at(index).Refill = item
	}
}

// SetCreated says when the event's row was created. It must come before the event's outcome.
func (t *Tracker) SetCreated(index uint64, created time.Time) {
	if index >= t.head && index < t.tail {
		t.at(index).Created = created
	}
}

// Cover says that every event committed up to lsn has been added: lsn is the
// end of a Commit message, or a keepalive's WAL end that came outside a
// transaction. It is confirmable once all of them are recorded.
func (t *Tracker) Cover(lsn pglogrepl.LSN) (ready bool) {
	if t.Len() > 0 {
		last := t.at(t.tail - 1)
		last.safe = max(last.safe, lsn)
		return false
	}
	ready = lsn > t.safe
	t.safe = max(t.safe, lsn)
	return ready
}

// Stored says that the stream has the event at sequence. stop says that no later event has a lower sequence
// than this one or one before it. The checkpoint can stop only at such an event, since its position and its
// sequence then divide the events and the messages alike. Like every outcome, it is ignored for an event
// that is already recorded: an answer can come twice.
func (t *Tracker) Stored(index, sequence uint64, stop bool) (ready bool) {
	return t.end(index, Item{Outcome: Stored, Sequence: sequence, open: !stop})
}

// Park says that the event can't be published. The batch that records it contains rejected.
func (t *Tracker) Park(index uint64, rejected *Rejected) (ready bool) {
	return t.end(index, Item{Outcome: Parked, Rejected: rejected})
}

// Skip says that nothing is to be done for the event.
func (t *Tracker) Skip(index uint64) (ready bool) { return t.end(index, Item{Outcome: Skipped}) }

// end sets the outcome of the event at index to that of another item.
func (t *Tracker) end(index uint64, as Item) (ready bool) {
	if index < t.head || index >= t.tail {
		return false
	}
	it := t.at(index)
	it.Outcome, it.Sequence, it.Rejected, it.open = as.Outcome, as.Sequence, as.Rejected, as.open
	return index == t.head
}

// Pass says that behind the last event the stream has only messages of others, up to sequence. The checkpoint moves there
// with the next batch, and nobody has to read them again. It does nothing while events are unrecorded.
func (t *Tracker) Pass(sequence uint64) (ready bool) {
	if t.Len() == 0 {
		t.passed = sequence
	}
	return t.passed > t.sequence
}

// Batch is a run of events, from the first one on, that may be recorded together.
type Batch struct {
	Items            []Item         // in commit order; empty if there is only an LSN to confirm
	Position         event.Position // of the last item
	PreviousSequence uint64         // the checkpoint's sequence before the batch
	Sequence         uint64         // the stream's sequence at exactly Position
	Last             []byte         // id of the event at Sequence; empty: somebody else's message is there; nil: Sequence is the same as before
	Safe             pglogrepl.LSN  // confirmable once the batch is recorded
}

// Batch returns the longest run that can be recorded: all of its events have an outcome, and visible is
// true for their transactions. It has at most limit items, or more if events that overtook each other don't
// allow a stop before (see Stored). The items are valid until Recorded is called with the batch.
func (t *Tracker) Batch(limit int, visible func(xid uint32) bool) Batch {
	n := t.prefix(limit, visible)
	b := Batch{Items: make([]Item, 0, n), PreviousSequence: t.sequence, Sequence: t.sequence, Safe: t.safe}
	if t.passed > t.sequence {
		b.Sequence, b.Last = t.passed, []byte{}
	}
	for i := t.head; i < t.head+uint64(n); i++ {
		it := t.at(i)
		b.Items = append(b.Items, *it)
		b.Position = it.Position
		b.Safe = max(b.Safe, it.safe)
		if it.Outcome == Stored && it.Sequence > b.Sequence {
			b.Sequence, b.Last = it.Sequence, it.ID
		}
	}
	return b
}

// prefix returns how many items may be recorded. It looks for the first one that is pending or invisible,
// and goes back from there to the last stop.
func (t *Tracker) prefix(limit int, visible func(uint32) bool) int {
	stop, open := 0, false
	var seen *Item
	for n := 0; n < t.Len(); n++ {
		it := t.at(t.head + uint64(n))
		if it.Outcome == Pending || n >= limit && !open {
			break
		}
		if it.XID != 0 && (seen == nil || seen.XID != it.XID) && !visible(it.XID) {
			break
		}
		seen = it
		if it.Outcome == Stored {
			open = it.open
		}
		if !open {
			stop = n + 1
		}
	}
	return stop
}

// Recorded says that the batch is durable, and removes its items. Cover may have raised their LSNs since
// the batch was made, which is why those are read again.
func (t *Tracker) Recorded(b Batch) (ready bool) {
	t.safe = max(t.safe, b.Safe)
	for range b.Items {
		it := t.at(t.head)
		t.safe = max(t.safe, it.safe)
		it.Rejected = nil
		it.Refill = nil
		t.head++
	}
	t.sequence = max(t.sequence, b.Sequence)
	return t.safe > b.Safe || t.Ended()
}

// Safe returns the highest LSN up to which every event is recorded.
func (t *Tracker) Safe() pglogrepl.LSN { return t.safe }

// Ended reports whether the first event has an outcome.
func (t *Tracker) Ended() bool { return t.Len() > 0 && t.at(t.head).Outcome != Pending }

// Len returns how many events are read and not recorded.
func (t *Tracker) Len() int { return int(t.tail - t.head) }

// Progress counts the events that were added, and those of them that are recorded: the
// event at an index is recorded once recorded is higher.
func (t *Tracker) Progress() (added, recorded uint64) { return t.tail, t.head }

func (t *Tracker) at(index uint64) *Item { return &t.ring[index&uint64(len(t.ring)-1)] }

func (t *Tracker) grow() {
	bigger := make([]Item, 2*len(t.ring))
	for i := t.head; i < t.tail; i++ {
		bigger[i&uint64(len(bigger)-1)] = *t.at(i)
	}
	t.ring = bigger
}
