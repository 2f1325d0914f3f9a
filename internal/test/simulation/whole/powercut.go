package whole

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"outbox-relay/checkpoint/provenance"
)

// cutKind says which messages a power cut takes.
type cutKind int

const (
	// losesEnd keeps the stream's last sequence, and goesBack doesn't.
	losesEnd cutKind = iota
	goesBack
	losesMiddle
	losesAll
	cutKinds
)

// drawCut leaves out the losses that no relay can heal. On a cluster, the loss of all messages looks like a purge. If a stream goes
// back and all lost events are without a row, the relay stops.
func (w *world) drawCut() cutKind {
	kind := cutKind(w.IntN(int(cutKinds)))
	if kind == losesAll && w.mix.Replicas || kind == goesBack && w.mix.Emitted {
		return losesEnd
	}
	return kind
}

// cutPowerAtNATS restarts NATS, whose stream loses some messages. Meanwhile, somebody may erase a published row. mu is held.
func (h *history) cutPowerAtNATS() {
	w := h.w
	kind := w.drawCut()
	end := len(w.stream.messages)
	if kind == losesMiddle {
		end = max(0, end-1-w.IntN(3))
	}
	// On a cluster, the first message stays, or the loss would look like a purge.
	first := min(end, max(end-1-w.IntN(6), h.replicas()/3))
	if kind == losesAll {
		first = 0
	}
	w.tell("NATS loses power, and its messages %d to %d; its sequence goes back: %t", first+1, end, kind == goesBack)
	w.rare[fmt.Sprint("a power cut of kind ", kind)]++
	for i := first; i < end; i++ {
		w.loseMessage(i, kind)
	}
	if kind == goesBack {
		w.stream.messages = w.stream.messages[:first]
		for i := range w.postgres.rows {
			w.postgres.rows[i].requeued = min(w.postgres.rows[i].requeued, first)
		}
	}
	h.natsStarts++
	for _, c := range h.conns {
		if !c.postgres {
			c.cut(false)
		}
	}
}

// loseMessage takes the message with this index from the stream.
func (w *world) loseMessage(index int, kind cutKind) {
	m := &w.stream.messages[index]
	m.gone = true
	m.isLost = true
	r := w.postgres.row(m.rowID())
	if r == nil {
		return
	}
	r.hasLostMessage = true
	r.healed = r.healed || kind == losesMiddle || time.Now().Before(w.stalledUntil)
	if kind == goesBack && !m.isRefilled() {
		r.formerSequence = uint64(index + 1)
	}
	if r.status == "published" && !w.mix.Rows && w.one(8) {
		w.tell("%s is erased", r.id)
		r.status = deleted
	}
}

func (m message) isRefilled() bool { return strings.Contains(m.id, ":refill-") }

// excuseLateRefill is called when a server answers slowly. A comparison may then outlast its budget, and newer events come first.
func (w *world) excuseLateRefill() {
	for i := range w.postgres.rows {
		r := &w.postgres.rows[i]
		r.healed = r.healed || w.lacksLostEvent(*r)
	}
}

// checkRefilled checks a message that has just got this sequence. A consumer may have kept its position when the stream went back,
// so no event may get a lower sequence than it had.
func (w *world) checkRefilled(m message, sequence uint64) {
	r := w.postgres.row(m.rowID())
	if r == nil || w.mix.Rows || m.isRefilled() && (w.hasErasedRow() || w.hasReusedHole) {
		return
	}
	if sequence < r.formerSequence {
		w.fault = fmt.Sprintf("%s had sequence %d, and now has %d: a consumer can skip it", r.id, r.formerSequence, sequence)
	}
}

func (w *world) hasErasedRow() bool {
	return slices.ContainsFunc(w.postgres.rows, func(r row) bool { return r.hasLostMessage && r.status == deleted })
}

// lacksLostEvent reports whether a power cut has taken a message of the event, and the stream has none with its present payload.
func (w *world) lacksLostEvent(e row) bool {
	isKept := func(m message) bool { return !m.isLost && e.isCarriedBy(m) }
	return e.hasLostMessage && !slices.ContainsFunc(w.stream.messages, isKept)
}

// isLostSilently reports whether the stream lacks an event that the relay must still send again, or report.
func (w *world) isLostSilently(e row) bool {
	switch {
	case !w.lacksLostEvent(e), w.mix.Rows && e.status != "published" && e.status != emitted:
		return false
	case e.status == emitted:
		return w.givenUp.Last.IsZero()
	case e.status == deleted:
		return !w.givenUp.HasMore && !slices.ContainsFunc(w.givenUp.Examples, func(id provenance.EscapedText) bool { return originalName(string(id)) == e.id })
	}
	return true
}

// writeFacts replaces members of the checkpoint's facts. It checks that the relay reports no loss that it could have healed.
func (s *statementCall) writeFacts() [][]any {
	maps.Copy(s.facts, s.param("facts || ").(map[string]any))
	var facts provenance.Facts
	text, err := json.Marshal(s.facts)
	if err == nil {
		err = json.Unmarshal(text, &facts)
	}
	if err != nil {
		panic(err)
	}
	for _, hole := range facts.Holes {
		s.w.fault = "a loss is reported instead of healed: " + hole.String()
	}
	s.w.givenUp = facts.Incidents[provenance.LostEvents]
	for _, id := range s.w.givenUp.Examples {
		if r := s.w.postgres.row(string(id)); r != nil && r.status == "published" && !r.touched && !s.w.mix.Several {
			s.w.fault = r.id + " is given up, although its row is unchanged"
		}
	}
	return nil
}
