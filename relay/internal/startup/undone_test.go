package startup

import (
	"strings"
	"testing"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/sink/window"
)

func TestEvidenceOfRestore(t *testing.T) {
	edits := map[string]func(*lineage){
		"restart":    func(l *lineage) { l.restartedAt = time.Now() },
		"clean stop": func(l *lineage) { l.claimed.Bound = 0 },
		"no events":  func(l *lineage) { l.lacksEventsInSlot = true },
		"missed":     func(l *lineage) { l.hasMissed = true },
		"others":     func(l *lineage) { l.expectsOthers = true },
		"dump":       func(l *lineage) { l.isCopied = true },
		"failover":   func(l *lineage) { l.timeline++ },
		"short WAL":  func(l *lineage) { l.walEnd = fromSlot.Commit - 1 },
		"recorded":   func(l *lineage) { l.claimed.Sequence = fromSlot.Sequence },
	}
	for _, c := range []struct {
		facts   string
		message window.Message
		want    bool
	}{
		{"dump", stray, true},
		{"failover", stray, true},
		{"restart", fromSlot, false},
		{"restart", gone, false},
		{"restart", window.Message{Sequence: 1, Origin: ours, Timeline: 3}, true},
		{"restart, short WAL", fromSlot, true},
		{"restart, no events", fromSlot, true},
		{"restart, no events", gone, true},
		{"restart, no events", fromTable, false},
		{"restart, clean stop", fromTable, true},
		{"restart, clean stop", gone, true},
		{"restart, clean stop", stray, false},
		{"restart, clean stop, others", gone, false},
		{"restart, clean stop, recorded", fromSlot, false},
		{"clean stop", fromSlot, false},
		{"clean stop", gone, false},
		{"clean stop, missed", fromSlot, true},
	} {
		l := lineage{origin: ours, timeline: 2, walEnd: fromSlot.Commit, claimed: record.Checkpoint{Timeline: 2, Bound: UnrecordedBound}}
		for fact := range strings.SplitSeq(c.facts, ", ") {
			edits[fact](&l)
		}
		if got := l.hasEvidenceOfRestore([]window.Message{c.message}); got != c.want {
			t.Errorf("%s, with %+v: got %t", c.facts, c.message, got)
		}
	}
}

func TestSelectUndone(t *testing.T) {
	l := lineage{origin: ours, left: 150}
	rows := map[string]window.Evidence{"table": {}, "undone": {}, "changed": {Created: "later"}}
	for name, c := range map[string]struct {
		message window.Message
		want    bool
	}{
		"committed before the failover": {fromSlot, false},
		"agrees with its row":           {fromTable, false},
		"a replay of that row":          {window.Message{ID: "table:run", Origin: ours}, false},
		"another publisher's":           {stray, false},
		"gone":                          {gone, true},
		"undone, and its id used again": {undone, true},
		"without a row":                 {window.Message{ID: "deleted", Origin: ours}, true},
		"differs from its row":          {window.Message{ID: "changed", Origin: ours, Created: "earlier"}, true},
	} {
		if got := dropThoseWithRows(l.selectSuspects([]window.Message{c.message}), rows); (len(got) == 1) != c.want {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}
