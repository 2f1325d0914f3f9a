package main

import (
	"path/filepath"
	"strings"
)

// unreached are statements that histories reach rarely or never, by file and how they begin, each with the reason.
var unreached = map[string]string{
	// Memory that grows: the tests of the packages fill it.
	"tracker: t.grow()":                            "histories are shorter than the tracker's ring",
	"tracker: bigger := make([]Item, 2*len(t.ring": "histories are shorter than the tracker's ring",
	"tracker: bigger[i&uint64(len(bigger)-1)]":     "histories are shorter than the tracker's ring",
	"tracker: t.ring = bigger":                     "histories are shorter than the tracker's ring",
	"queue: bigger[n&uint64(len(bigger)-1)]":       "8 events are in flight, and the queue begins with 64",
	"arena: return make([]byte, 0, n)":             "events are smaller than a chunk of memory",

	// What only reports read.
	"tracker: return t.safe":                     "for the metrics",
	"window: return w.queue.head":                "for the metrics",
	"window: if w.queue.len() == 0":              "for the metrics",
	"window: return time.Time":                   "for the metrics",
	"window: return w.queue.at(w.qu":             "for the metrics",
	"reason: return b.Err":                       "for logs",
	"reason: return b.Err.Error()":               "for logs",
	"match: return ambiguous(gone, fmt.Sprintf(": "a purge to a sequence that was never there: nobody does that by accident",

	// Mistakes of operators, and moves, that end a start by name: recovery's tables of cases have each.
	"faults: return &fault.Error{What: fmt.Sprintf(\"the check":        "an old primary, or another OUTBOX_STREAM",
	"faults: return f.Outbox.RestartFault(":                            "a slot without a checkpoint, or a timeline of another server",
	"faults: return &fault.Error{What: fmt.Sprintf(\"stream %s was cr": "a stream that was made again",
	"recovery: return Plan{}, f.noCheckpoint()":                        "a slot without a checkpoint",
	"faults: return \"with OUTBOX_BACKFILL=false":                      "OUTBOX_BACKFILL is true",
	"recovery: cp.Phase = record.Streaming":                            "OUTBOX_BACKFILL is true",
	"recovery: return &fault.Error{What: \"a backfill is not":          "OUTBOX_BACKFILL is true",
	"recovery: return Plan{}, err":                                     "one of these",
	"recovery: return fmt.Sprintf(\"message %d of stream %s has":       "a stream that has forgotten messages, and stored others at their places before any relay looked",
	"resync: return fmt.Errorf(\"%w: stream %s now reports that it":    "a stream that was made again while a relay runs",

	// Calls that an owner may make, and the model doesn't.
	"tracker: return false":   "an outcome for an event that is recorded already: the window takes each event out once",
	"resync: return nil":      "the disorder is known: that takes two of others' messages among the same events",
	"match: return overtaken": "reports ask only for events that were overtaken",
	"trial: return nil":       "the first event is another one than the trial's: a session begins with the event that was on trial",
	"trial: return":           "an answer has ended the trial just before: that takes a moment between two calls of the chain",
	"window: return":          "a loop over what is stored that is left early: the chain leaves none",
}

// reason returns why a statement of a file is rarely reached; empty: nobody knows.
func reason(file, statement string) string {
	is := strings.TrimSuffix(filepath.Base(file), ".go") + ": " + statement
	if why, ok := unreached[is]; ok {
		return why
	}
	for begins, why := range unreached {
		if len(begins) > len("tracker: return false") && strings.HasPrefix(is, begins) {
			return why
		}
	}
	return ""
}
