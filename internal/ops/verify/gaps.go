package verify

import (
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/sink/streamview"
)

// gaps adds up the sequences whose messages are gone. Limits that are in effect, purges and consumers explain all before intactFrom.
// The others, and those that adopt found lost, need a row that lacks its message, a replay, or an operator's acceptance.
type gaps struct {
	counted  uint64 // holes up to this sequence don't count: they are accepted, or older than the relay
	holes    []hole
	subjects map[string]*subjectCount // nil: the stream has no limit per subject, or too many subjects
	rollup   uint64                   // the last message that has replaced others
	usesTTL  bool                     // a message or a row has a lifetime of its own

	// settle sets these.
	info       jetstream.StreamInfo
	intactFrom uint64
	begin      uint64 // the first sequence that the relay can have used in this stream
	losses     []provenance.Loss
}

// hole is a run of absent sequences.
type hole struct{ first, last, count uint64 }

type subjectCount struct {
	messages int64
	first    uint64
}

// Bounds of the memory.
const (
	maxHoles    = 100_000
	maxSubjects = 100_000
)

func (g *gaps) addHole(first, last uint64) (counts bool) {
	first = max(first, g.counted+1)
	switch {
	case first > last:
		return false
	case len(g.holes) == maxHoles:
		end := &g.holes[maxHoles-1]
		end.last = last
		end.count += last - first + 1
	default:
		g.holes = append(g.holes, hole{first, last, last - first + 1})
	}
	return true
}

// noteMessage looks for signs that an option of the stream is in effect.
func (g *gaps) noteMessage(m *streamview.Message) {
	if m.Header.Get(jetstream.MsgRollup) != "" {
		g.rollup = m.Sequence
	}
	g.usesTTL = g.usesTTL || m.Header.Get(jetstream.MsgTTLHeader) != ""
	switch count := g.subjects[m.Subject]; {
	case count != nil:
		count.messages++
	case len(g.subjects) == maxSubjects:
		g.subjects = nil
	case g.subjects != nil:
		g.subjects[m.Subject] = &subjectCount{1, m.Sequence}
	}
}

// settle takes the stream's state from after the last read. tookOver is the last message before the relay's first.
func (g *gaps) settle(info jetstream.StreamInfo, record *provenance.Record, tookOver uint64) {
	g.info = info
	g.begin = max(streamview.FirstSequence(info.Config), tookOver+1)
	g.intactFrom = max(info.State.FirstSeq, g.lastExplainedHole()+1)
	g.holes = slices.DeleteFunc(g.holes, func(h hole) bool { return h.last < g.intactFrom })
	if len(g.holes) > 0 && g.holes[0].first < g.intactFrom { // messages have expired during the reading
		g.holes[0].count -= min(g.holes[0].count, g.intactFrom-g.holes[0].first)
	}
	for _, loss := range record.Losses {
		next := loss.Last + 1
		if loss.Reused {
			next = loss.First
		}
		for _, later := range record.Losses { // a stream that replaces a lost one begins after it
			if !later.Reused && later.At.After(loss.At) {
				next = max(next, later.Last+1)
			}
		}
		// By now the stream's limits would have removed the lost messages, too.
		isOutdated := !g.isConsumed() && info.State.FirstSeq > next || info.Config.MaxAge > 0 && info.TimeStamp.Sub(loss.At) > info.Config.MaxAge
		if loss.At.After(record.Accepted.At) && !isOutdated {
			g.losses = append(g.losses, loss)
			if !loss.Reused { // adopt has moved the empty stream past the lost sequences, by a purge that removed nothing
				g.begin = max(g.begin, loss.Last+1)
			}
		}
	}
}

// isConsumed reports whether consumers remove messages.
func (g *gaps) isConsumed() bool { return g.info.Config.Retention != jetstream.LimitsPolicy }

// lastExplainedHole returns the sequence up to which the stream can have removed messages from its middle.
func (g *gaps) lastExplainedHole() (last uint64) {
	limit := g.info.Config.MaxMsgsPerSubject
	if len(g.holes) > 0 && (g.isConsumed() || limit > 0 && g.subjects == nil) {
		return g.holes[len(g.holes)-1].last
	}
	before := g.rollup
	for _, count := range g.subjects {
		if count.messages >= limit {
			before = max(before, count.first)
		}
	}
	for _, h := range g.holes {
		if h.first < before {
			last = h.last
		}
	}
	return last
}

// hasRemovals reports whether the stream may have removed messages of the relay by its own rules. Nobody knows what a lost work queue still had.
func (g *gaps) hasRemovals() bool {
	return g.intactFrom > g.begin || g.isConsumed() && len(g.losses) > 0
}

func (g *gaps) countHoles() (n int64) {
	for _, h := range g.holes {
		n += int64(h.count)
	}
	return n
}

// countGone returns how many messages are gone without a reason.
func (g *gaps) countGone() int64 {
	n := g.countHoles()
	for _, loss := range g.losses {
		n += int64(loss.Last - loss.First + 1)
	}
	return n
}

// finding reports so many of them, with the sequences at which the gaps begin.
func (g *gaps) finding(count int64) Finding {
	var f Finding
	for _, loss := range g.losses {
		f.add(entry{sequence: loss.First})
	}
	for _, h := range g.holes {
		f.add(entry{sequence: h.first})
	}
	f.Count = count
	if count == 0 {
		return Finding{}
	}
	return f
}
