package whole

import "slices"

// purgeBesideStoppedRelays kills all relays. Days later, somebody purges the stream's oldest messages, NATS restarts, and so do the
// relays. The history's clock leaves those days out. A purged event that comes back counts as stored twice. mu is held.
func (h *history) purgeBesideStoppedRelays() {
	w := h.w
	if w.postgres.checkpoint == nil {
		return
	}
	for _, p := range h.processes {
		p.dead = true
		p.cut(false, func(*conn) bool { return true })
		p.stop()
	}
	h.recent.oldUpTo = w.postgres.checkpoint.Sequence
	purged := w.IntN(int(h.recent.oldUpTo) + 1)
	w.tell("the relays are stopped for days; messages 1 to %d are purged, and NATS restarts", purged)
	w.rare["a purge beside stopped relays"]++
	for i := range purged {
		w.stream.messages[i].gone = true
		w.stream.messages[i].isPurged = true
	}
	h.restartNATS()
	for i, p := range h.processes {
		h.processes[i] = h.start(p.name)
	}
}

// isPurged reports whether all messages between two sequences were purged.
func (s *stream) isPurged(first, last uint64) bool {
	return last <= s.last() && !slices.ContainsFunc(s.messages[first-1:last], func(m message) bool { return !m.isPurged })
}
