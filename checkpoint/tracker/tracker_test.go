package tracker_test

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
)

// model is the tracker as one would say it: all that ever happened, and sums
// over it.
type model struct {
	items    []modelItem // ever added
	recorded int         // so many of them
	covers   []cover
	sequence uint64 // of the start
	safe     pglogrepl.LSN
}

type modelItem struct {
	pos     event.Position
	xid     uint32
	id      string
	outcome tracker.Outcome
	seq     uint64
	stop    bool
	detail  *tracker.Rejected
}

// cover: the first n items are all that commit up to lsn.
type cover struct {
	n   int
	lsn pglogrepl.LSN
}

// safeAt is the highest LSN before which nothing but the first n items lies.
func (m *model) safeAt(n int) pglogrepl.LSN {
	safe := m.safe
	for _, c := range m.covers {
		if c.n <= n {
			safe = max(safe, c.lsn)
		}
	}
	return safe
}

// stops reports whether the checkpoint can stand behind the first n items.
func (m *model) stops(n int) bool {
	for i := n - 1; i >= m.recorded; i-- {
		if m.items[i].outcome == tracker.Stored {
			return m.items[i].stop
		}
	}
	return true
}

// recordable returns how many items have an outcome and can be seen, from the
// start.
func (m *model) recordable(visible func(uint32) bool) int {
	n := m.recorded
	for n < len(m.items) && m.items[n].outcome != tracker.Pending && visible(m.items[n].xid) {
		n++
	}
	return n
}

// batch returns where a batch ends: at the last stop within the limit, or, if
// the limit falls where none is, at the first one behind it.
func (m *model) batch(limit int, visible func(uint32) bool) int {
	most := m.recordable(visible)
	end := m.recorded
	for n := m.recorded; n <= most; n++ {
		within := n <= m.recorded+limit
		if m.stops(n) && (within || !m.stops(m.recorded+limit) && end <= m.recorded+limit) {
			end = n
		}
	}
	return end
}

func (m *model) sequenceAt(n int) (sequence uint64, id string) {
	sequence = m.sequence
	for i, it := range m.items[:n] {
		if it.outcome == tracker.Stored && it.seq > sequence {
			sequence, id = it.seq, ""
			if i >= m.recorded {
				id = it.id
			}
		}
	}
	return sequence, id
}

// history plays random steps on the tracker and the model.
type history struct {
	t       *testing.T
	rand    *rand.Rand
	tracker *tracker.Tracker
	model   model
	bound   int
	lsn     pglogrepl.LSN // of the last commit
	seq     uint64        // of the last message
	ready   bool          // the last step had to ring
	rang    bool          // and did
}

func TestTrackerAgainstModel(t *testing.T) {
	for seed := range uint64(200) {
		play(t, seed)
	}
}

func play(t *testing.T, seed uint64) {
	defer func() {
		if t.Failed() {
			t.Logf("the history's seed is %d", seed)
		}
	}()
	r := rand.New(rand.NewPCG(seed, 0))
	h := &history{t: t, rand: r, bound: []int{1, 2, 7, 100, 5000}[r.IntN(5)], lsn: 1000, seq: 50,
		model: model{sequence: 50, safe: 1000}}
	h.tracker = tracker.New(50, 1000)
	for range 3000 {
		h.step()
		h.check()
	}
}

func (h *history) step() {
	h.ready, h.rang = false, false
	switch n := h.rand.IntN(100); {
	case n < 40:
		h.transaction()
	case n < 50:
		h.cover()
	case n < 92:
		h.settle()
	default:
		h.record()
	}
}

// transaction adds its events, as far as the bound lets it.
func (h *history) transaction() {
	h.lsn += pglogrepl.LSN(1 + h.rand.IntN(100))
	xid := 1 + h.rand.Uint32N(20) // a few, so that neighbours share one now and then
	for i := range 1 + h.rand.IntN(8) {
		if len(h.model.items)-h.model.recorded >= h.bound {
			return
		}
		pos := event.Position{Commit: h.lsn, Ordinal: uint64(i + 1)}
		id := []byte(fmt.Sprintf("e%d", len(h.model.items)))
		add := h.tracker.Add
		if h.rand.IntN(4) == 0 {
			add = h.tracker.AddEmitted
		}
		if index := add(pos, xid, id); index != uint64(len(h.model.items)) {
			h.t.Fatalf("Add: index %d, want %d", index, len(h.model.items))
		}
		h.model.items = append(h.model.items, modelItem{pos: pos, xid: xid, id: string(id)})
		clear(id) // the tracker has its own
	}
}

// cover gives the end of the last commit, or a keepalive's, sometimes an old one.
func (h *history) cover() {
	lsn := h.lsn + pglogrepl.LSN(h.rand.IntN(10)) - pglogrepl.LSN(h.rand.IntN(5))
	before := h.model.safeAt(h.model.recorded)
	h.rings(h.tracker.Cover(lsn))
	h.model.covers = append(h.model.covers, cover{len(h.model.items), lsn})
	h.ready = h.model.safeAt(h.model.recorded) > before
}

// settle gives one event an outcome: mostly the next in turn, sometimes any,
// also one that is long recorded or was never added.
func (h *history) settle() {
	m := &h.model
	i := m.recorded
	for i < len(m.items) && m.items[i].outcome != tracker.Pending {
		i++
	}
	if h.rand.IntN(5) == 0 {
		i = max(0, m.recorded-5) + h.rand.IntN(12)
	}
	known := i >= m.recorded && i < len(m.items)
	if h.rand.IntN(10) == 0 {
		detail := &tracker.Rejected{Reason: fmt.Sprint(i)}
		h.rings(h.tracker.Park(uint64(i), detail))
		if known {
			m.items[i].outcome, m.items[i].detail = tracker.Parked, detail
		}
	} else {
		h.seq += uint64(1 + h.rand.IntN(3)/2)
		seq, stop := h.seq, h.rand.IntN(4) > 0
		if !stop && h.rand.IntN(2) == 0 {
			seq -= uint64(h.rand.IntN(3)) // it was overtaken
		}
		h.rings(h.tracker.Stored(uint64(i), seq, stop))
		if known {
			m.items[i].outcome, m.items[i].seq, m.items[i].stop = tracker.Stored, seq, stop
		}
	}
	h.ready = known && i == m.recorded
}

// record takes a batch, and says that it is durable, or fails to make it so. Meanwhile
// the reader continues.
func (h *history) record() {
	m := &h.model
	limit := 1 + h.rand.IntN(12)
	unseen := h.rand.Uint32N(80)
	visible := func(xid uint32) bool { return xid != unseen }
	b := h.tracker.Batch(limit, visible)
	end := m.batch(limit, visible)
	h.compare(b, end)
	if h.rand.IntN(4) == 0 {
		return
	}
	rang := false
	for range h.rand.IntN(3) {
		if h.rand.IntN(2) == 0 {
			h.transaction()
		}
		h.cover()
		rang = rang || h.ready
	}
	h.rings(h.tracker.Recorded(b))
	m.recorded = end
	h.ready = rang || m.safeAt(end) > b.Safe || end < len(m.items) && m.items[end].outcome != tracker.Pending
}

func (h *history) compare(b tracker.Batch, end int) {
	h.t.Helper()
	m := &h.model
	if len(b.Items) != end-m.recorded {
		h.t.Fatalf("a batch of %d items, want %d", len(b.Items), end-m.recorded)
	}
	for i, got := range b.Items {
		want := m.items[m.recorded+i]
		if got.Position != want.pos || got.XID != want.xid || string(got.ID) != want.id || got.Outcome != want.outcome {
			h.t.Fatalf("item %d is %+v, want %+v", m.recorded+i, got, want)
		}
		if want.outcome == tracker.Parked && got.Rejected != want.detail || want.outcome == tracker.Stored && got.Sequence != want.seq {
			h.t.Fatalf("item %d is %+v, want %+v", m.recorded+i, got, want)
		}
	}
	if end > m.recorded && b.Position != m.items[end-1].pos {
		h.t.Fatalf("position %s, want %s", b.Position, m.items[end-1].pos)
	}
	sequence, id := m.sequenceAt(end)
	if b.Sequence != sequence || !bytes.Equal(b.Last, []byte(id)) || (b.Last == nil) != (id == "") {
		h.t.Fatalf("sequence %d of %q, want %d of %q", b.Sequence, b.Last, sequence, id)
	}
	if want := m.safeAt(end); b.Safe != want {
		h.t.Fatalf("safe %s once recorded, want %s", b.Safe, want)
	}
}

func (h *history) check() {
	h.t.Helper()
	m := &h.model
	left := len(m.items) - m.recorded
	settled := left > 0 && m.items[m.recorded].outcome != tracker.Pending
	if got, want := h.tracker.Safe(), m.safeAt(m.recorded); got != want {
		h.t.Fatalf("safe %s, want %s", got, want)
	}
	if h.tracker.Len() != left || h.tracker.Ended() != settled {
		h.t.Fatalf("%d left, settled %v; want %d, %v", h.tracker.Len(), h.tracker.Ended(), left, settled)
	}
	if h.rang != h.ready {
		h.t.Fatalf("rings %v, want %v", h.rang, h.ready)
	}
}

// rings notes what a step returned.
func (h *history) rings(ready bool) { h.rang = h.rang || ready }

func seen(uint32) bool { return true }

// An answer can come twice, the second time when its event is recorded and
// another one lives in its place.
func TestOutcomeOfARecordedEventIsIgnored(t *testing.T) {
	events := tracker.New(0, 1)
	for n := range 1 << 12 { // each power of two on the way is a full ring
		events.Add(event.Position{Commit: pglogrepl.LSN(10 + n), Ordinal: 1}, 1, []byte("e"))
		if n == 0 {
			events.Stored(0, 1, true)
			events.Recorded(events.Batch(1, seen))
		}
		events.Stored(0, 1, true)
	}
	for i := range 1<<12 - 1 {
		events.Stored(uint64(1+i), uint64(2+i), true)
		if b := events.Batch(math.MaxInt, seen); len(b.Items) != 1 || b.Sequence != uint64(2+i) {
			t.Fatalf("event %d: %d have an outcome, up to sequence %d", 1+i, len(b.Items), b.Sequence)
		}
		events.Recorded(events.Batch(math.MaxInt, seen))
	}
}
