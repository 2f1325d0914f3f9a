package recording

import (
	"testing"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
)

// An unread insert that is forgotten too soon can be lost without a report.
func TestWhichOutcomeEndsAnUnreadInsert(t *testing.T) {
	for name, c := range map[string]struct {
		item tracker.Item
		want bool
	}{
		"a sweep stores it":          {tracker.Item{ID: []byte("a:run"), Outcome: tracker.Stored, Position: event.Position{Commit: 300}}, true},
		"a sweep parks it":           {tracker.Item{ID: []byte("a:run"), Outcome: tracker.Parked}, true},
		"a sweep skips it":           {tracker.Item{ID: []byte("a:run"), Outcome: tracker.Skipped}, false},
		"a sweep stores another row": {tracker.Item{ID: []byte("b:run"), Outcome: tracker.Stored}, false},
		"the slot delivers it again": {tracker.Item{ID: []byte("a"), Outcome: tracker.Stored, XID: 7, Position: event.Position{Commit: 199}}, true},
		"a new insert has its id":    {tracker.Item{ID: []byte("a"), Outcome: tracker.Stored, XID: 7, Position: event.Position{Commit: 200}}, false},
	} {
		table := outbox.Table{Schema: "public", Name: "events"}
		r := Recorder{unread: unreadLog{set: newUnreadSet(nil), earlierEnd: 200}}
		r.NoteUnread("a")
		r.unread.addQueued(table)
		r.unread.removeFinished(table, []tracker.Item{c.item}, "run")
		if isForgotten := len(r.unread.set.tables) == 0; isForgotten != c.want {
			t.Errorf("%s: forgotten: %t", name, isForgotten)
		}
	}
}
