package window

import (
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/sink/route"
)

// State is what a window allows at present. The zero value allows nothing.
type State uint8

const (
	Starting State = iota // answers can't be heard yet: nothing is sent
	Sending               // events are sent as they come
	Alone                 // the event in the window must be answered before the next one is sent
	Broken                // nothing is sent until the window was compared with the stream
)

const (
	// probeAfter is how long the stream may be silent before the next event is sent alone: see Admit.
	probeAfter = 10 * time.Millisecond
	// answerWait is how long the stream may be silent while events are in flight. Then the window breaks.
	answerWait = 5 * time.Second
	// quietWait is how long nothing is heard before copies without an answer count as lost.
	quietWait = time.Second
	// lateWait replaces quietWait if a late copy could take another event's place.
	lateWait = 10 * time.Second
	// TransitWait is how long a copy of an earlier session may be under way: in buffers of a
	// connection that has ended, and in the server's queue. Where a link was cut, copies landed
	// three seconds later.
	TransitWait = 30 * time.Second
	// leaderWait is how long the leader of a replicated stream may report fewer messages than the stream
	// has acknowledged. After that they count as lost.
	leaderWait = 10 * time.Second
	// othersWait is how long after the last message of others, on a subject of their own, events are still
	// sent one at a time.
	othersWait = time.Minute
)

// Stream is what a window has to know of its stream, as the leader reported it.
type Stream struct {
	Name       string
	Domain     string    // of JetStream; empty: the server has none
	Created    time.Time // another time means another stream
	Last       uint64    // sequence of its last message
	Replicated bool      // its leader may be behind for a moment, and a new one refuses messages and loses answers
	Servers    string    // names of those that keep it, the leader first; empty: the server stands alone, or has just created it
	Shared     bool      // it has a subject for other publishers, whose first message can come at any moment
}

// InTransit is what earlier sessions may have sent that has not landed yet. It can only be the first events
// behind the checkpoint: at most Events of them, and none that committed at End or later.
type InTransit struct {
	Events int
	End    pglogrepl.LSN
	Until  time.Time // nothing lands after this time: see TransitWait
}

// includes reports whether an earlier session may have sent the event.
func (t InTransit) includes(index uint64, commit pglogrepl.LSN) bool {
	return index < uint64(t.Events) && commit < t.End
}

// Limits says how much may be in flight: the number of messages, and the bytes of their events. A full
// window accepts nothing until a quarter of it is free. Otherwise each answer would make room for one
// message, and each message would be a write of its own.
type Limits struct{ Messages, Bytes int }

// Origin is where a window begins.
type Origin struct {
	Stream    Stream // the first event follows its last message
	Outbox    string // the origin that the events' messages carry: see Evidence
	Foreign   bool   // a message of others was seen in it, and has not lapsed: see route.TrustRun
	Others    string // subject on which others published lately; empty: they didn't
	Newcomer  bool   // the outbox has published nothing yet, and the stream isn't reserved for it
	Trial     Trial  // of the session before
	InTransit InTransit
	// Shifted says that the events do not have the places that earlier sessions gave them: messages
	// behind the checkpoint were none of the events, or events overtook each other.
	Shifted bool
	Limits  Limits
}

// Window holds the events that were sent and have no outcome yet, in order, and decides what happens to
// them. Use New: the zero value doesn't work.
type Window struct {
	origin Origin // its Foreign, and its Stream's Domain, Replicated, Servers and Shared, change with what is seen
	queue  queue  // the events
	state  State
	why    *Breakage // what has broken the window; nil: it isn't broken

	accounted uint64 // every message of the stream up to this sequence is known
	runBegin  uint64 // every known message after this sequence was acknowledged to this window
	next      uint64 // the sequence for which the last event was sent
	round     uint64 // counts how often the window was sent again; each answer says to which sending it belongs
	shared    shared // the present run of copies whose answers don't name their event

	unanswered int       // copies of all events in the window that are not known to be answered
	active     time.Time // when something was last sent, arrived or was answered, or the connection came back
	heard      time.Time // when the stream last answered
	end        streamEnd // as the latest refusal has it
	late       lateness  // whether late copies get their time before the window is sent again
	early      bool      // copies of earlier sessions may have landed, or may still land, behind what is accounted for
	behind     time.Time // since when the stream reports fewer messages than it has acknowledged; zero: it doesn't
	others     traffic   // what others publish on subjects of their own
	trial      Trial     // how the first event fares when it is sent alone
}

// traffic is the last message of others on a subject of their own. The zero value: there was none.
type traffic struct {
	subject string
	seen    time.Time
}

// lateness says whether late copies get their time. They get it once for each break of the window.
type lateness uint8

const (
	lateUnasked lateness = iota // they don't need it, as far as is known
	lateWaiting                 // they are being awaited
	lateOver                    // their time is over
)

// New returns an empty window that sends nothing yet: see Start.
func New(from Origin) *Window {
	return &Window{origin: from, accounted: from.Stream.Last, next: from.Stream.Last, runBegin: from.Stream.Last, early: from.InTransit.Events > 0, trial: from.Trial}
}

// Start allows events to be sent, because answers can be heard from now on. If the events are shifted, the
// window is broken at first, until nothing that earlier sessions have sent can land.
func (w *Window) Start(now time.Time) {
	w.state = Sending
	w.others = traffic{w.origin.Others, now}
	if w.origin.Shifted {
		w.awaitEarlier(now, "messages after the checkpoint don't match the next events, or an event is skipped")
	}
}

// PassedOver says that the event with this index will not be sent. If an earlier session may have sent it,
// all events behind it are shifted: they get other sequences than that session gave them. Then the window
// breaks until nothing of that session can land, and shifted is true: the event's outcome must not be recorded
// before the window is open again. Otherwise the next session would begin behind the event, and know of no shift.
func (w *Window) PassedOver(index uint64, commit pglogrepl.LSN, now time.Time) (shifted bool) {
	switch {
	case !w.sentEarlier(index, commit):
		return false
	case w.state == Starting:
		w.origin.Shifted = true
	default:
		w.awaitEarlier(now, "an event that an earlier session may have sent is skipped")
	}
	return true
}

// awaitEarlier breaks the window where events have other places than earlier sessions gave them: a
// late copy could take another event's place.
func (w *Window) awaitEarlier(now time.Time, why string) {
	if left := w.origin.InTransit.Until.Sub(now); w.early && left > 0 {
		w.Break(Shifted, fmt.Errorf("%s: waiting %s for messages of earlier sessions", why, left.Round(time.Second)))
		w.late = lateWaiting
	}
}

// State returns what the window allows at present, and why, if it is broken.
func (w *Window) State() (State, *Breakage) { return w.state, w.why }

// Configure takes over what the stream's configuration says now.
func (w *Window) Configure(s Stream) {
	w.origin.Stream.Replicated, w.origin.Stream.Domain, w.origin.Stream.Servers = s.Replicated, s.Domain, s.Servers
	w.origin.Stream.Shared = s.Shared
}

// ExpectForeign says that gone messages can be foreign, even if the last foreign one has lapsed.
func (w *Window) ExpectForeign() { w.origin.Foreign = true }

// Len returns how many events, and bytes of them, have no outcome yet.
func (w *Window) Len() (events, bytes int) { return w.queue.len(), w.queue.bytes }

// Done returns how many events have their outcome.
func (w *Window) Done() uint64 { return w.queue.head }

// Unanswered reports whether copies of the window's events are not known to be answered.
func (w *Window) Unanswered() bool { return w.unanswered > 0 }

// Oldest returns when the first event was committed; zero: there is none, or it did not come
// out of the slot.
func (w *Window) Oldest() time.Time {
	if w.queue.len() == 0 {
		return time.Time{}
	}
	return w.queue.at(w.queue.head).event.Commit
}

// Admit reports whether an event of that size may be pushed now. An empty window accepts one however large
// it is, unless it is broken.
//
// After a pause, the next event is alone in the window until it is answered. If others had published
// meanwhile, the stream would refuse it, and the event behind it would fit the place after their message,
// and overtake it. While others publish, or the stream is shared, that holds for each event.
func (w *Window) Admit(size int, now time.Time) bool {
	n, limit := w.queue.len(), w.origin.Limits
	isOneAtATime := w.isOneAtATime(now)
	if n == 0 && w.state == Sending && (now.Sub(w.heard) > probeAfter || isOneAtATime) {
		w.state = Alone
	}
	if w.queue.full {
		limit.Messages -= limit.Messages / 4
		limit.Bytes -= limit.Bytes / 4
	}
	w.queue.full = !(n == 0 || n < limit.Messages && w.queue.bytes+size <= limit.Bytes)
	return !w.queue.full && (w.state == Sending && !isOneAtATime || w.state == Alone && n == 0) && !w.Unsent()
}

// isOneAtATime reports whether each event must be stored before the next one is sent, because a message of another
// publisher can come between them.
func (w *Window) isOneAtATime(now time.Time) bool {
	return w.origin.Stream.Shared || w.Others(now) != ""
}

// Unsent reports whether events of the window are still to be sent again. An event that is pushed behind them would get
// the place of the first.
func (w *Window) Unsent() bool {
	for n := w.queue.tail; n > w.queue.head; n-- {
		if en := w.queue.at(n - 1); !en.stored {
			return en.round != w.round // they are sent in order, so the last one tells
		}
	}
	return false
}

// Others returns the subject on which others publish to the stream; empty: they haven't for a minute.
func (w *Window) Others(now time.Time) string {
	if now.Sub(w.others.seen) > othersWait {
		return ""
	}
	return w.others.subject
}

// Copy is one sending of an event.
type Copy struct {
	Reply    Reply  // where it is answered
	Sequence uint64 // at which it is stored, or nowhere
}

// Reply says to which copy an answer belongs. It is encoded in the subject on which the answer comes.
type Reply struct {
	Round  uint64 // the sending of the window
	Number uint64 // of the event, if Named is true; events are numbered from 0
	Named  bool   // the answer names its event; false: it comes on the shared subject
}

// Push adds a copy of the event to the window, and returns what to send. Its outcome comes with index. The
// window must have admitted it.
func (w *Window) Push(index uint64, e *event.Event, size int, now time.Time) Copy {
	number := w.queue.push(index, e, size)
	return w.place(number, now, w.origin.Stream.Replicated || w.state == Alone || w.sentEarlier(index, e.Position.Commit) || !w.shares(number))
}

// place gives the event the next sequence for its next copy.
func (w *Window) place(number uint64, now time.Time, named bool) Copy {
	en := w.queue.at(number)
	w.next++
	en.sequence, en.sent, en.refusal = w.next, now, ""
	if en.elsewhere <= w.accounted { // a message behind that has landed since the stream was read
		en.elsewhere, en.idTaken = 0, false
	}
	if en.copies == 0 {
		en.since = w.round
	}
	en.round = w.round
	en.sends++
	en.copies++
	w.unanswered++
	w.active = now
	if !named {
		en.shared = true
		w.shared.end = number + 1
		w.shared.pending++
	}
	return Copy{Reply{Round: w.round, Number: number, Named: named}, en.sequence}
}

// Stored is an event that the stream has.
type Stored struct {
	Index    uint64 // that it was pushed with
	Sequence uint64 // where the stream has it
	// Divides says that no later event has a lower sequence than this one or one before it. Only then a
	// checkpoint can be at the event: its position and its sequence divide events and messages alike.
	Divides  bool
	Event    *event.Event
	Sent     time.Time // when the copy that was answered was sent; zero: the event was found in the stream
	Answered time.Time // when the stream last answered
	// EndsForeign says that foreign messages lapse with this event. The checkpoint may forget them once it has reached it.
	EndsForeign bool
	// Inferred says that neither an answer nor its version proves that the message has this content. If an earlier session
	// has sent the event, its row may have been different then.
	Inferred bool
}

// Stored takes the events at the head that are stored out of the window, in order. What it
// yields is valid until the loop's body ends.
func (w *Window) Stored(yield func(Stored) bool) {
	for w.queue.len() > 0 {
		en := w.queue.at(w.queue.head)
		if !en.stored {
			return
		}
		w.accounted = max(w.accounted, en.sequence)
		endsForeign := w.origin.Foreign && en.sequence >= w.runBegin+route.TrustRun
		w.origin.Foreign = w.origin.Foreign && !endsForeign
		more := yield(Stored{en.index, en.sequence, !en.overtook, &en.event, en.sent, w.heard, endsForeign, en.inferred})
		w.drop()
		if !more {
			return
		}
	}
}

// drop removes the head.
func (w *Window) drop() {
	w.unanswered -= w.queue.at(w.queue.head).copies
	w.trial = Trial{}
	w.queue.pop()
}

// Break stops sending until the window was compared with the stream. If the window is already broken, the
// first reason stays.
func (w *Window) Break(reason Reason, err error) {
	if w.state == Broken || w.state == Starting {
		return
	}
	if w.state == Alone && (reason == Disconnected || reason == Unanswered) {
		w.failed()
	}
	w.state, w.why = Broken, &Breakage{Reason: reason, Err: err}
	w.late = lateUnasked
}

// Tick breaks the window if answers are overdue. Call it about every second. What was sent before arrived
// has reached the server, or is lost: only then an answer can be overdue.
func (w *Window) Tick(now, arrived time.Time) {
	if w.queue.len() == 0 {
		return
	}
	first := w.queue.at(w.queue.head).sent
	if first.After(arrived) {
		w.queue.moving = now
	}
	if now.Sub(first) > answerWait && now.Sub(w.queue.moving) > answerWait && now.Sub(w.heard) > answerWait {
		w.Break(Unanswered, fmt.Errorf("no answer from the stream for %s", answerWait))
	}
}

// Reconnected gives copies on the old connection some more time to land.
func (w *Window) Reconnected(now time.Time) { w.active = now }

// sentEarlier reports whether an earlier session may have sent the event, and its copy may have
// landed since the stream was read.
func (w *Window) sentEarlier(index uint64, commit pglogrepl.LSN) bool {
	return w.early && w.origin.InTransit.includes(index, commit)
}

// earlierMayLand reports whether copies of earlier sessions can have a place behind what is accounted for,
// now or later. Copies of events that are already stored can't.
func (w *Window) earlierMayLand() bool {
	if w.queue.len() == 0 {
		return w.early
	}
	first := w.queue.at(w.queue.head)
	return w.sentEarlier(first.index, first.event.Position.Commit)
}

// earlierBehind reports whether such copies can be of events that are not in the window yet.
func (w *Window) earlierBehind() bool {
	if w.queue.len() == 0 {
		return w.early
	}
	last := w.queue.at(w.queue.tail - 1)
	return w.sentEarlier(last.index+1, last.event.Position.Commit)
}

// allLanded notes that everything which landed before now is accounted for. If that is as late as
// InTransit.Until, nothing of an earlier session can come behind it.
func (w *Window) allLanded(now time.Time) {
	w.early = w.early && now.Before(w.origin.InTransit.Until)
}
