package verify

import (
	"cmp"
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event"
	"outbox-relay/sink/streamview"
)

// messageReader adds the stream's messages to a sorter, and notes what only their order shows.
type messageReader struct {
	*Check
	entries *sorter
	duty    *duty
	namer   provenance.Namer
	gaps    *gaps
	// tookOver is the last message before the relay had its first table, and hadAll the last before it had all.
	tookOver, hadAll uint64
	origin           string    // this outbox's Outbox-Origin-Id
	started          time.Time // of the relay's first run; zero if that is not recorded

	next      uint64    // the first sequence that was not read
	held      entry     // the last message of a relay; it waits until it is known whether a hole follows
	firstOwn  time.Time // when the first message of a relay was stored
	sawOrigin bool
	previous  ordered
	lead      int64 // the most by which an event's time was after its message's
	ascending int64 // messages whose id is above that of the one before

	lastHole          uint64 // the last absent sequence that counts
	foreign           Finding
	earlier, restarts int64
}

// ordered is a message that has a place in commit order.
type ordered struct {
	position streamview.Position
	origin   string
	stored   time.Time
}

// readToEnd reads up to the stream's end as info has it.
func (r *messageReader) readToEnd(ctx context.Context, info jetstream.StreamInfo) error {
	if err := r.Stream.Scan(ctx, info.Config, r.next, info.State.LastSeq, r.visit); err != nil {
		return err
	}
	r.skipTo(info.State.LastSeq + 1)
	return nil
}

// skipTo notes that the unread sequences before this one are absent.
func (r *messageReader) skipTo(sequence uint64) {
	if sequence <= r.next {
		return
	}
	first := r.next
	if r.firstOwn.IsZero() { // others may have deleted their messages before the relay began
		first = max(first, r.tookOver+1)
	}
	r.next = sequence
	if r.gaps.addHole(first, sequence-1) {
		r.lastHole = sequence - 1
		r.held.flags |= isBesideHole
	}
}

func (r *messageReader) visit(m *streamview.Message) error {
	r.messagesRead.Add(1)
	e := entry{id: m.EventID(), kind: message, sequence: m.Sequence, payload: hashPayload(m.Payload), created: toMicros(m.Created()), finished: toMicros(m.Stored)}
	r.skipTo(m.Sequence)
	r.next++
	r.gaps.noteMessage(m)
	position, isRelayed := m.Position()
	if !isRelayed || e.id == "" || m.IsForAnyStream() {
		return r.noteForeign(e, m.Stored)
	}
	e.id = r.namer.Name(e.id, m.Sequence)
	r.duty.hasEarlierRun = r.duty.hasEarlierRun || m.Sequence <= r.tookOver
	if t := r.duty.tableOf(e.id); m.Sequence <= max(t.remapped, t.Began.Sequence) { // nothing says how an earlier run made its messages
		e.flags |= isIncomparable
	}
	origin := m.Header.Get("Outbox-Origin-Id")
	r.sawOrigin = r.sawOrigin || origin == r.origin
	if r.sawOrigin && origin != "" && origin != r.origin {
		e.flags |= hasOtherOrigin
	}
	if m.HasVersion() {
		e.flags |= hasVersion
	}
	r.lead = max(r.lead, e.created-e.finished)
	if m.Run() != "" {
		e.flags |= isReplay
	} else if r.breaksOrder(ordered{position, origin, m.Stored}, e.created) {
		e.flags |= isOvertaken
	}
	if r.lastHole > r.held.sequence {
		e.flags |= isBesideHole
	}
	if streamview.CompareIDs(e.id, r.held.id) > 0 {
		r.ascending++
	}
	e.order = int64(position.Commit)
	r.firstOwn = cmp.Or(r.firstOwn, m.Stored)
	err := r.flush()
	r.held = e
	return err
}

// flush adds the held message, unless it belongs to a table that is not selected.
func (r *messageReader) flush() error {
	if r.held.id == "" {
		return nil
	}
	if only := r.Only; only != nil && r.Table.Several() {
		if prefix, _ := event.CutTable(r.held.id); cmp.Or(prefix, r.Table.Naming.Prefix) != only.Naming.Prefix {
			return nil
		}
	}
	return r.entries.add(r.held, 0)
}

func (r *messageReader) noteForeign(e entry, stored time.Time) error {
	isBefore := e.sequence <= r.hadAll || r.firstOwn.IsZero() && (r.started.IsZero() || stored.Before(r.started))
	switch {
	case !r.isSelected(e.finished):
	case isBefore:
		r.earlier++
	default:
		r.foreign.add(e)
	}
	e.flags = isForeign
	if e.id == "" {
		return nil
	}
	return r.entries.add(e, 0)
}

// maxOrdinal excludes the rows of a retry whose request a lost slot has skipped: their ordinals count up to 0.
const maxOrdinal = 1 << 62

// breaksOrder compares a message with the one before it. Positions are comparable only within one origin and timeline.
func (r *messageReader) breaksOrder(m ordered, created int64) bool {
	if m.position.Commit == 0 || m.position.Ordinal >= maxOrdinal {
		return false
	}
	before := r.previous
	r.previous = m
	if before.origin != m.origin || before.position.Timeline != m.position.Timeline ||
		cmp.Or(cmp.Compare(m.position.Commit, before.position.Commit), cmp.Compare(m.position.Ordinal, before.position.Ordinal)) >= 0 {
		return false
	}
	if created-r.lead > toMicros(before.stored) { // it can't have committed first, so LSNs recur
		r.restarts++
		return false
	}
	return true
}
