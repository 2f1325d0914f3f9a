package checkpoint

import (
	"os"
	"testing"
	"time"

	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/outbox"
)

// testdata/advance.sql is what readers are shown: the statement that records stored and parked
// events, and keeps the step as an older checkpoint.
func TestWholeStatement(t *testing.T) {
	const file = "testdata/advance.sql"
	store := NewStore(nil, outbox.Table{Schema: "public", Name: "events", Slot: "slot", Mode: outbox.Mark})
	store.version = "(0,1)"
	all, err := store.advancing(t.Context(), Advance{Sequence: 1, Keep: KeepOlder{Delay: time.Hour}}, Outcomes{Items: []tracker.Item{
		{ID: []byte("a"), XID: 1, Outcome: tracker.Stored}, {ID: []byte("b"), Outcome: tracker.Parked, Rejected: &tracker.Rejected{}}}})
	if err != nil {
		t.Fatal(err)
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got := all[0].sql() + "\n"; got != string(want) {
		t.Errorf("%s is not what is sent, which is\n%s", file, got)
	}
}
