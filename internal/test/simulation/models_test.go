package simulation

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
	"outbox-relay/sink/window"
)

// What the tests against real servers know of the models is in this file.

// streamState is one in which the model of a stream can be.
type streamState struct {
	world
	seen []window.Message // the last tail that was read
	late [][]publication  // what got no answer and may still land; that of one connection in order
}

func newStreamState(replicas bool) *streamState {
	return &streamState{world: world{Rand: chances[0], mix: Mix{Replicas: replicas}, now: time.Unix(0, 0), rare: map[string]int{}, stream: stream{limit: 1}, telling: true}}
}

// chances are random numbers with which the model does everything that it sometimes does, and nothing of it.
var chances = []*rand.Rand{rand.New(constant(0)), rand.New(constant(1<<64 - 1))}

type constant uint64

func (c constant) Uint64() uint64 { return uint64(c) }

// clone copies what operations change. The copy has that luck.
func (s *streamState) clone(chance *rand.Rand) *streamState {
	c := *s
	c.Rand, c.story, c.late = chance, slices.Clip(s.story), slices.Clone(s.late)
	c.stream.messages = slices.Clone(s.stream.messages)
	return &c
}

// take lets the model have a message.
func (s *streamState) take(p publication) answer {
	if p.other != "" {
		s.stream.messages = append(s.stream.messages, message{id: p.id, other: p.other})
		return answer{sequence: s.stream.last()}
	}
	size := 1
	if p.large {
		size = 2
	}
	a, _ := s.publish(packet{id: p.id, after: p.after, size: size})
	return answer{a.Sequence, a.Code}
}

// mayOvertake reports whether an answer may come before those to earlier messages.
func (s *streamState) mayOvertake(a answer) bool { return s.overtakes(window.Ack{Code: a.code}) }

// tail reads the messages behind a sequence, up to another. One that has gone since the last time is as it was.
func (s *streamState) tail(after, last uint64) (tail []window.Message) {
	for n := after + 1; n <= last; n++ {
		tail = window.Append(tail, s.stream.read(n, s.seen))
	}
	s.seen = slices.Clone(tail)
	return tail
}

// landings returns the states that can follow by messages that land late. The first one is a copy of the present one.
func (s *streamState) landings() []*streamState {
	all := []*streamState{s.clone(s.Rand)}
	for i := 0; i < len(all); i++ {
		for c, late := range all[i].late {
			for n, p := range late {
				if p.other != "" || p.after == all[i].stream.last() && !p.large { // otherwise it changes nothing when it lands
					next := all[i].clone(all[i].Rand)
					next.take(p)
					next.late[c] = late[n+1:]
					all = append(all, next)
				}
			}
		}
	}
	return all
}

// equals reports whether both states have the same future.
func (s *streamState) equals(o *streamState) bool {
	same := func(a, b message) bool { return a == b || a.gone && b.gone }
	return slices.EqualFunc(s.stream.messages, o.stream.messages, same) && slices.EqualFunc(s.late, o.late, func(a, b []publication) bool {
		return len(s.pending(a)) == len(s.pending(b)) // both are the rest of what one connection had
	})
}

// pending returns what is left once the first messages are dropped that are refused whenever they land.
func (s *streamState) pending(late []publication) []publication {
	for len(late) > 0 && late[0].other == "" && late[0].after < s.stream.last() {
		late = late[1:]
	}
	return late
}

// remove takes the message at a sequence out of the stream, and reports whether it was there.
func (s *streamState) remove(sequence uint64) bool {
	if sequence == 0 || sequence > s.stream.last() || s.stream.messages[sequence-1].gone {
		return false
	}
	s.stream.messages[sequence-1].gone = true
	return true
}

// database is the model of Postgres.
type database struct{ world }

func newDatabase() *database {
	return &database{world{Rand: chances[1], now: time.Unix(0, 0), rare: map[string]int{}, postgres: &postgres{wal: 1000}}}
}

// end returns where WAL ends.
func (d *database) end() pglogrepl.LSN { return d.postgres.wal }

// create creates a slot.
func (d *database) create() { d.postgres.slot = &slot{confirmed: d.postgres.wal} }

// insert commits a transaction with so many rows.
func (d *database) insert(rows int) {
	if rows == 0 {
		d.begin()
		return
	}
	d.commit(rows)
}

// confirm confirms an LSN to the slot, which never moves back by that.
func (d *database) confirm(lsn pglogrepl.LSN) {
	d.postgres.slot.confirmed = max(d.postgres.slot.confirmed, lsn)
}

// crash sets the slot back.
func (d *database) crash(to pglogrepl.LSN) { d.postgres.slot.confirmed = to }

// first returns the number of the first row that the slot gives to a new session.
func (d *database) first() int { return d.postgres.behind(d.postgres.slot.confirmed) }

// row returns the position of a row, and the end of its transaction.
func (d *database) row(n int) (at event.Position, end pglogrepl.LSN) {
	c := d.postgres.log[n]
	for last := n; end == 0; last++ {
		end = d.postgres.log[last].end
	}
	return c.at, end
}
