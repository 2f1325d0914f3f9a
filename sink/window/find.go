package window

// Events are the events behind the checkpoint, in order, for matching at a start.
type Events struct {
	IDs      []string   // of their messages
	Evidence []Evidence // of each; nil: only the ids are known
	Old      int        // how many of the first ones can be stored; the others were committed after any earlier session had ended
}

// Find matches the messages behind the checkpoint's sequence with the events behind its position. At most
// bound events can be stored: the checkpoint says so. stream is the name for the error, which is an
// *AmbiguousError.
func Find(stream string, tail []Message, events Events, bound int, foreign bool) (Found, error) {
	candidates := make([]Candidate, len(events.IDs))
	for i, id := range events.IDs {
		candidates[i] = Candidate{ID: id, Maybe: i < min(bound, events.Old)}
	}
	for i, evidence := range events.Evidence {
		candidates[i].Evidence = evidence
	}
	f, err := Match(tail, candidates, foreign)
	return f, inStream(stream, err)
}

// AllFound returns a function that gets the ids of events one by one. It returns true from the one on with
// which every message in tail has its event, so that nobody has to read further. If a message is gone, it
// never does: any later event may have been that message.
func AllFound(tail []Message) func(id string) bool {
	// An id may occur more than once, since it can be used again.
	missing, gone := make(map[string]int, len(tail)), false
	for _, m := range tail {
		if m.Other == "" && !m.Undone {
			missing[m.ID]++
		}
		gone = gone || m.Gone
	}
	return func(id string) bool {
		if missing[id]--; missing[id] <= 0 {
			delete(missing, id)
		}
		return len(missing) == 0 && !gone
	}
}
