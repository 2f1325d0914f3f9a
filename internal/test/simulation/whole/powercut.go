package whole

import (
	"encoding/json"
	"maps"
	"slices"

	"outbox-relay/internal/store/provenance"
)

// cutPowerAtNATS makes the stream lose its last messages, and keep its last sequence. The first message stays: without it, the loss
// would look like a purge (see docs/limits.md). mu is held.
func (h *history) cutPowerAtNATS() {
	messages := h.w.stream.messages
	first := max(1, len(messages)-1-h.w.IntN(6))
	for i := first; i < len(messages); i++ {
		messages[i].gone = true
		messages[i].isLost = true
	}
	h.w.tell("NATS loses power, and its messages after %d", first)
	h.natsStarts++
	for _, c := range h.conns {
		if !c.postgres {
			c.cut(false)
		}
	}
}

// isLostSilently reports whether the stream has lost all messages of an event, and no recorded hole has any of them.
func (w *world) isLostSilently(e row) bool {
	isLost := false
	for i, m := range w.stream.messages {
		if !e.isCarriedBy(m) {
			continue
		}
		sequence := uint64(i + 1)
		if !m.isLost || slices.ContainsFunc(w.holes, func(h provenance.Hole) bool { return h.First <= sequence && sequence <= h.Last }) {
			return false
		}
		isLost = true
	}
	return isLost
}

// writeFacts replaces members of the checkpoint's facts, and checks that a recorded hole has only lost messages.
func (s *statementCall) writeFacts() [][]any {
	maps.Copy(s.facts, s.param("facts || ").(map[string]any))
	holes, err := json.Marshal(s.facts["holes"])
	if err == nil {
		err = json.Unmarshal(holes, &s.w.holes)
	}
	if err != nil {
		panic(err)
	}
	for _, hole := range s.w.holes {
		if slices.ContainsFunc(s.w.stream.messages[hole.First-1:hole.Last], func(m message) bool { return !m.isLost }) {
			s.w.fault = "a false alarm: " + hole.String()
		}
	}
	return nil
}
