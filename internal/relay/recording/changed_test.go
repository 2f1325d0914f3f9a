package recording

import (
	"testing"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event/rowversion"
)

// The row "a" differed from its message when WAL ended at 200.
func TestWhenAChangedRowIsReported(t *testing.T) {
	compared := tracker.Item{ID: []byte("a"), Version: rowversion.Version{Xmin: 7}}
	uncompared := tracker.Item{ID: []byte("a")}
	for name, c := range map[string]struct {
		batch, nextBatch []tracker.Item
		recorded         pglogrepl.LSN
		want             bool
	}{
		"the slot has caught up": {batch: []tracker.Item{compared}, recorded: 200, want: true},
		"it hasn't yet":          {batch: []tracker.Item{compared}, recorded: 199},
		"inserted again at once": {batch: []tracker.Item{compared, uncompared}, recorded: 200},
		"inserted again later":   {batch: []tracker.Item{compared}, nextBatch: []tracker.Item{uncompared}, recorded: 200},
		"inserted once before":   {batch: []tracker.Item{uncompared, compared}, recorded: 200, want: true},
	} {
		rows := changedRows{}
		rows.note([]string{"a"}, c.batch, 200)
		rows.note(nil, c.nextBatch, 300)
		if got := rows.takeProven(c.recorded); (len(got) == 1) != c.want {
			t.Errorf("%s: %q is reported", name, got)
		}
	}
}
