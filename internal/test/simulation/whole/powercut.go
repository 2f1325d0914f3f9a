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

// drawCut leaves out the losses that no relay can heal. On a cluster, the loss of all messages looks like a purge.
func (w *world) drawCut() cutKind {
	kind := cutKind(w.IntN(int(cutKinds)))
	if kind == losesAll && w.mix.Replicas {
		return losesEnd
	}
	return kind
}

// cutPowerAtNATS restarts NATS, whose stream loses some messages. Meanwhile, somebody may erase a published row or all of them, or
// lower the stream's size limit. mu is held.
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
	if w.one(4) {
		w.lowerLimit()
	}
	if kind == goesBack {
		if !w.mix.Rows && w.one(3) {
			w.deletePublishedRows()
		}
		if cp := w.postgres.checkpoint; cp != nil {
			w.forgottenUpTo = max(w.forgottenUpTo, cp.Sequence)
		}
		w.stream.messages = w.stream.messages[:first]
		for i := range w.postgres.rows {
			w.postgres.rows[i].requeued = min(w.postgres.rows[i].requeued, first)
		}
	}
	h.restartNATS()
}

// restartNATS gives the server a new id, and ends its connections. mu is held.
func (h *history) restartNATS() {
	h.natsStarts++
	for _, c := range h.conns {
		if !c.postgres {
			c.cut(false)
		}
	}
}

// loweredLimit is the size limit that the wide events exceed.
const loweredLimit = 1000

// lowerLimit makes the stream refuse the wide events, unless one of them still waits for its first outcome, and so would be parked.
func (w *world) lowerLimit() {
	mustFit := func(r row) bool {
		return len(r.payload) > loweredLimit && (r.status == "pending" || r.status == emitted)
	}
	if !w.isLimitLowered && !w.mix.Rows && !slices.ContainsFunc(w.postgres.rows, mustFit) {
		w.tell("the stream's size limit is lowered")
		w.isLimitLowered = true
	}
}

// canBeSent reports whether a refill can make a message from the row.
func (w *world) canBeSent(r *row) bool {
	return r != nil && r.status == "published" && !r.touched && (!w.isLimitLowered || len(r.payload) <= loweredLimit)
}

func (w *world) deletePublishedRows() {
	w.tell("a cleanup deletes the published rows")
	for i := range w.postgres.rows {
		if r := &w.postgres.rows[i]; r.status == "published" {
			r.status = deleted
			r.isCleanedUp = true
		}
	}
}

// mayStop reports whether a relay is right to give up with this error: the stream has gone back, and either no lost event ever had a
// row, or no row is left to fill a lost sequence. mu is held.
func (h *history) mayStop(err error) bool {
	last := h.w.stream.last()
	var hadRow, canFill bool
	for _, messages := range append(slices.Collect(maps.Values(h.recent.refills)), h.recent.messages) {
		for sequence, m := range messages {
			hadRow = hadRow || sequence > last && m.id != ""
			canFill = canFill || !h.recent.lost.Has(sequence) && h.w.canBeSent(h.w.postgres.row(m.id))
		}
	}
	return h.w.mix.PowerCuts && last < h.w.postgres.checkpoint.Sequence && strings.Contains(err.Error(), "the broker forgot messages") && (!hadRow || !canFill)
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
// so no event may get a lower sequence than it had, and no new event a lost one.
func (w *world) checkRefilled(m message, sequence uint64) {
	r := w.postgres.row(m.rowID())
	if r != nil && !r.hasLostMessage && !m.isRefilled() && sequence <= w.forgottenUpTo {
		w.fault = fmt.Sprintf("%s has taken the lost sequence %d: a consumer can skip it", r.id, sequence)
	}
	if r == nil || w.mix.Rows || m.isRefilled() && (w.hasRowBeyondRefill() || w.hasReusedHole) {
		return
	}
	if sequence < r.formerSequence {
		w.fault = fmt.Sprintf("%s had sequence %d, and now has %d: a consumer can skip it", r.id, r.formerSequence, sequence)
	}
}

func (w *world) hasRowBeyondRefill() bool {
	return slices.ContainsFunc(w.postgres.rows, func(r row) bool { return r.hasLostMessage && w.isBeyondRefill(r) })
}

// isBeyondRefill reports whether the event's row is erased, or no longer fits.
func (w *world) isBeyondRefill(r row) bool {
	return r.status == deleted || w.isLimitLowered && len(r.payload) > loweredLimit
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
	case w.isBeyondRefill(e):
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
		if !s.w.stream.isPurged(hole.First, hole.Last) {
			s.w.fault = "a loss is reported instead of healed: " + hole.String()
		}
	}
	s.w.givenUp = facts.Incidents[provenance.LostEvents]
	for _, id := range s.w.givenUp.Examples {
		if r := s.w.postgres.row(string(id)); s.w.canBeSent(r) && !s.w.mix.Several {
			s.w.fault = r.id + " is given up, although its row is unchanged"
		}
	}
	return nil
}
