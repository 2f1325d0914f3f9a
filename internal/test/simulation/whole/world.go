package whole

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/sink/window"
)

// Mix is what can happen together in a history.
type Mix struct {
	Name        string
	Events      int  // that are committed
	Faults      int  // that strike, at most
	Relays      int  // processes; 0: one
	Consumers   bool // messages are consumed at once
	Replicas    bool // the stream has some
	Large       bool // the stream refuses one event for its size
	Holds       bool // events have aggregates, and an operator retries or deletes the large one
	Others      int  // messages of other publishers
	Apart       bool // they have subjects of their own
	Rival       bool // they come from a second outbox, with the ids and payloads of this one
	Restores    bool // the database goes back to a snapshot, on the same timeline, and gives ids and LSNs again
	Several     bool // the outbox has two tables
	Emitted     bool // some events have no row
	PowerCuts   bool // NATS loses power, and the stream's end, its middle or all its messages
	Purges      bool // the stream is purged and NATS restarts, while the relays are stopped for days
	LateCommits bool // other sessions see some commits later than the slot
	Standby     bool // Postgres has a synchronous standby, which can be cut off
	Rows        bool // the relay follows rows, and the application edits them
}

// tables returns the names of the outbox's tables.
func (m Mix) tables() []string {
	if m.Several {
		return []string{tables[0].name, tables[1].name}
	}
	return []string{tables[0].name}
}

// losesSlot reports whether the slot can be lost. Without it, nobody can say which event a message that is gone was, and
// events without a row are lost, too.
func (m Mix) losesSlot() bool { return !m.Consumers && !m.PowerCuts && !m.Purges && !m.Emitted }

// world is what both servers have, and what has happened to it.
type world struct {
	*rand.Rand
	mix   Mix
	now   time.Time
	story []string       // what has happened
	rare  map[string]int // how often each message was logged

	postgres database
	stream   stream
	// givenUp is the relay's record of the lost events that it can't send again.
	givenUp provenance.Incident
	// hasReusedHole is true once the stream has gone back past a sequence that an earlier cut had emptied.
	hasReusedHole bool
	// forgottenUpTo is the highest sequence that a checkpoint had when the stream went back.
	forgottenUpTo uint64
	// isLimitLowered is true once the stream no longer takes the wide events.
	isLimitLowered bool
	// isLimitRaised is true once the stream takes the large event.
	isLimitRaised bool
	// standbyCaughtUpAt is when the standby has all WAL that was written so far.
	standbyCaughtUpAt time.Time
	// stalledUntil is when the last stall of a relay's connections ends.
	stalledUntil time.Time

	committed int    // events, with those that a restore has lost
	writes    uint32 // see nextXID
	faults    int    // that struck
	overtaken bool   // events have overtaken each other, and that was reported
	fault     string // what is wrong; empty: nothing so far
}

func (w *world) tell(format string, args ...any) {
	w.story = append(w.story, fmt.Sprintf("%7.2f ", w.now.Sub(time.Unix(0, 0)).Seconds())+fmt.Sprintf(format, args...))
}

// one returns true once in so many times.
func (w *world) one(in int) bool { return w.IntN(in) == 0 }

// between returns a random duration.
func (w *world) between(least, most time.Duration) time.Duration {
	return least + time.Duration(w.Int64N(int64(most-least)))
}

// database is a database with an outbox.
type database struct {
	wal        pglogrepl.LSN // where it ends
	rows       []row         // in commit order
	notes      []note        // in commit order
	holds      []holdEntry
	slot       *slot // nil: there is none
	checkpoint *record.Checkpoint
	epoch      int // of the relay that has claimed the checkpoint last
}

type row struct {
	id string // as the relay knows it
	content
	edits
	commitTimes
	holding
	inserted  content // as WAL has it
	xmin      uint32
	committed time.Time
	at        event.Position
	end       pglogrepl.LSN // of its commit
	status    string        // emitted: there is no row
	healed    bool          // it is published from the table, and so not in the order of commits

	hasLostMessage bool
	// isCleanedUp is true if the row was deleted when it was published already.
	isCleanedUp bool
	// formerSequence is the sequence that its message had before the stream went back, or 0.
	formerSequence uint64
}

type slot struct {
	confirmed pglogrepl.LSN
	created   pglogrepl.LSN // it begins there
	from      pglogrepl.LSN // it has skipped what committed before
}

// tables are the tables of the outbox, and how the relay names the ids of each.
var tables = []struct{ name, ids string }{{"events", ""}, {"orders", `"public"."orders":`}}

// own returns the number of the row's table, and the id that the row has there.
func (r row) own() (table int, id string) {
	if id, ok := strings.CutPrefix(r.id, tables[1].ids); ok {
		return 1, id
	}
	return 0, r.id
}

// row returns the row with the id; nil: there is none.
func (p *database) row(id string) *row {
	id = originalName(id)
	for i := range p.rows {
		if p.rows[i].id == id {
			return &p.rows[i]
		}
	}
	return nil
}

// emitted is the status of an event that has no row.
const emitted = "emitted"

// large is the event that the stream refuses, if the mix has one.
const large = "e7"

// commit commits a transaction of some events. Without a slot, none is emitted: it would be lost.
func (w *world) commit(events int) {
	p := &w.postgres
	commit, xid := p.wal+8, uint32(len(p.rows)+1)
	times := w.drawCommitTimes()
	for i := range events {
		r := row{id: fmt.Sprint("e", len(p.rows)), at: event.Position{Commit: commit, Ordinal: uint64(i + 1)}, end: commit + 8, status: "pending"}
		r.commitTimes = times
		w.committed++
		r.payload = fmt.Sprint(w.committed)
		if w.mix.PowerCuts && !w.mix.Rows && !w.isLimitLowered && w.one(4) {
			r.payload += strings.Repeat("0", loweredLimit)
		}
		if plain := w.mix.Large && r.id == large; !plain {
			if w.mix.Several && w.one(2) {
				r.id = tables[1].ids + r.id
			}
			if w.mix.Emitted && p.slot != nil && w.one(3) {
				r.status = emitted
			}
		}
		if w.mix.Holds {
			r.aggregate = w.drawAggregate(r.id)
		}
		r.inserted, r.xmin, r.committed = r.content, xid, time.Now()
		if w.mix.Rows && r.status != emitted && r.id != large {
			w.editNewRow(&r)
		}
		p.rows = append(p.rows, r)
	}
	p.wal = commit + 8
}

// waits reports whether the event has no outcome yet.
func (w *world) waits(e row) bool {
	return e.status == "pending" || e.status == emitted && !e.hasLostMessage && !slices.ContainsFunc(w.stream.messages, e.isCarriedBy)
}

// isCarriedBy reports whether the message is the event's, by its content.
func (r row) isCarriedBy(m message) bool {
	return !m.foreign && m.rowID() == r.id && string(m.payload) == r.payload
}

// rowID returns the id of the message's row.
func (m message) rowID() string {
	id, _, _ := strings.Cut(originalName(m.id), ":refill-")
	id, _ = sweep.RowID(id)
	return id
}

// outcome writes the status of a row that has the version, which is in its stored form. reason is that of a failure.
func (p *database) outcome(id, status, version, reason string) {
	if r := p.row(id); r != nil && !r.isInvisible && r.status != emitted && r.status != cancelled && r.status != deleted && r.hasVersion(version) {
		r.status = status
		r.isFollower = fault.ParkedAsFollower.Begins(reason)
	}
}

// stream is a JetStream stream. The message with sequence n is at n-1.
type stream struct{ messages []message }

type message struct {
	id       string
	other    string    // a subject that no relay uses; empty: it has one of the events'
	at       time.Time // when it was stored
	gone     bool
	isLost   bool // it is gone because of a power cut
	isPurged bool
	foreign  bool // another client has published it

	headers, payload []byte // as a relay sent them; nil for the messages of clients that are no relay
}

func (s *stream) last() uint64 { return uint64(len(s.messages)) }

// first returns the sequence of the oldest message that is not gone.
func (s *stream) first() uint64 {
	if i := slices.IndexFunc(s.messages, func(m message) bool { return !m.gone }); i >= 0 {
		return uint64(i + 1)
	}
	return s.last() + 1
}

// publish stores a message, or refuses it, as nats-server does. Which check comes first depends on the release, and on
// the replicas.
func (w *world) publish(m message, after uint64) window.Ack {
	id, last := m.id, w.stream.last()
	w.checkCommitted(m)
	// The limit can also fall after the refill has read it.
	if r := w.postgres.row(m.rowID()); r != nil && r.formerSequence == last+1 && len(m.payload) > loweredLimit && w.one(2) {
		w.lowerLimit()
	}
	isTooLarge := w.mix.Large && !w.isLimitRaised && id == large || w.isLimitLowered && len(m.payload) > loweredLimit
	switch {
	case isTooLarge && (after == last || w.one(2)):
		return window.Ack{Stream: []byte(streamName), Code: 10054, Text: "message size exceeds maximum allowed"}
	case after != last:
		w.tell("%s is refused behind %d: the stream ends at %d", id, after, last)
		return window.Ack{Stream: []byte(streamName), Code: 10071, Text: fmt.Sprint("wrong last sequence: ", last)}
	}
	m.at = time.Now()
	w.checkRefilled(m, last+1)
	w.stream.messages = append(w.stream.messages, m)
	w.tell("%s is stored at %d with %.10s", id, last+1, m.payload)
	return window.Ack{Stream: []byte(streamName), Sequence: last + 1}
}

const streamName = "EVENTS"

// calmAfter is when the last fault may strike. Then everything must come to an end.
const calmAfter = 60 * time.Second

func (w *world) calm() bool { return w.now.Sub(time.Unix(0, 0)) > calmAfter }

// consume takes messages out of the stream, from the first one on.
func (w *world) consume() {
	for i := range w.stream.messages {
		if m := &w.stream.messages[i]; !m.gone {
			if m.gone = true; w.one(3) {
				return
			}
		}
	}
}

// other lets another client publish to the stream.
func (w *world) other() {
	w.mix.Others--
	m := message{id: fmt.Sprint("x", w.mix.Others), foreign: true}
	if w.mix.Rival {
		twin := row{id: fmt.Sprint("e", len(w.postgres.rows)), content: content{payload: fmt.Sprint(w.committed + 1)}} // of the next event
		if i := slices.IndexFunc(w.postgres.rows, w.waits); i >= 0 {
			twin = w.postgres.rows[i]
		}
		m.id, m.payload = twin.id, []byte(twin.payload)
		m.headers = fmt.Appendf(nil, "NATS/1.0\r\nNats-Msg-Id: %s\r\nOutbox-Position: 1/%s\r\nOutbox-Origin-Id: rival\r\n\r\n", twin.id, twin.at)
	}
	if w.mix.Apart {
		m.other = "audit.login"
	}
	w.stream.messages = append(w.stream.messages, m)
	w.tell("another client publishes message %d", w.stream.last())
}

// check checks what must hold at any time: what is confirmed to the slot has its outcome, in the stream and in the
// rows.
func (w *world) check() {
	p := &w.postgres
	if p.slot == nil {
		return
	}
	for i := len(p.rows) - 1; i >= 0; i-- {
		if e := p.rows[i]; e.end <= p.slot.confirmed {
			if w.waits(e) && !e.touched && !e.unproven && e.retries == 0 && e.at.Commit >= p.slot.from {
				w.fault = fmt.Sprintf("%s is confirmed, and has no outcome", e.id)
			}
			return
		}
	}
}

// findMessages returns the sequences of an event's messages, without lost ones. If a sequence has no event to send again, a refill may
// repeat others, so such repeats are left out, too.
func (w *world) findMessages(e row) (sequences []int) {
	mayRepeat := w.hasRowBeyondRefill() || w.hasReusedHole || !w.givenUp.Last.IsZero()
	for i, m := range w.stream.messages {
		isFiller := mayRepeat && m.isRefilled() && len(sequences) > 0
		if e.isCarriedBy(m) && !m.isLost && !isFiller {
			sequences = append(sequences, i+1)
		}
	}
	return sequences
}

// verdict compares the stream with the events: each must be there once, in order.
func (w *world) verdict() string {
	before := 0
	for _, e := range w.postgres.rows {
		if w.mix.Rows && e.status != emitted && e.id != large {
			if fault := w.judgeEditedRow(e); fault != "" {
				return fault
			}
		}
		if e.touched || e.unproven && w.mix.Consumers {
			continue
		}
		at := w.findMessages(e)
		// The history has ended only after the relay had reported that loss.
		if e.hasLostMessage && (len(at) == 0 || w.isBeyondRefill(e)) {
			continue
		}
		switch refused := w.mix.Large && e.id == large; {
		case refused && len(at) == 0 && (e.status == "failed" || e.status == deleted):
			continue
		case len(at) == 0:
			return e.id + " is lost"
		case len(at) > 1:
			return fmt.Sprintf("%s is stored at %v", e.id, at)
		case e.status != "published" && e.status != emitted && !e.isCleanedUp:
			return fmt.Sprintf("%s is stored, and its row says %q", e.id, e.status)
		case e.healed:
			continue
		case at[0] < before && !w.overtaken:
			return e.id + " is out of order"
		}
		before = at[0]
	}
	return w.judgeAggregateOrder()
}
