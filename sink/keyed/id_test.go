package keyed

import (
	"testing"
	"time"

	"outbox-relay/internal/event"
)

func TestMakeID(t *testing.T) {
	makeID := func(change func(*IDMaker, *event.Event)) string {
		m := IDMaker{Origin: "1/slot", Backfill: time.Unix(1e9, 0)}
		e := event.Event{Position: event.Position{Commit: 100, Ordinal: 1}, ID: []byte("7"), Payload: []byte("{}"), Extra: [][]byte{nil}}
		change(&m, &e)
		return string(m.MakeID(&e).Append(nil, 0))
	}
	const released = "5a7d2492-9206-8ff0-a90b-e2987d0bb6e3"
	same := makeID(func(m *IDMaker, e *event.Event) {
		m.Backfill = time.Unix(2e9, 0)
		e.RowVersion.Digest[0] = 1
		e.Last = true
		e.XID = 5
		e.Position.Ordinal = 1 | event.AllTables
	})
	if plain := makeID(func(*IDMaker, *event.Event) {}); plain != released || same != released {
		t.Errorf("the ids are %s and %s, want %s", plain, same, released)
	}
	seen := map[string]bool{released: true}
	x := []byte("x")
	for i, change := range []func(*IDMaker, *event.Event){
		func(m *IDMaker, _ *event.Event) { m.Origin = "2/slot" },
		func(_ *IDMaker, e *event.Event) { e.Position.Commit++ },
		func(_ *IDMaker, e *event.Event) { e.Position.Ordinal++ },
		func(_ *IDMaker, e *event.Event) { e.Position.Commit = 0 },
		func(m *IDMaker, e *event.Event) {
			e.Position.Commit = 0
			m.Backfill = time.Unix(2e9, 0)
		},
		func(m *IDMaker, e *event.Event) {
			m.FollowsRows = true
			e.RowVersion.Digest[0] = 1
		},
		func(m *IDMaker, e *event.Event) {
			m.FollowsRows = true
			e.RowVersion.Digest[0] = 2
		},
		func(_ *IDMaker, e *event.Event) { e.Run = "x" },
		func(_ *IDMaker, e *event.Event) { e.ID = x },
		func(_ *IDMaker, e *event.Event) { e.Version = x },
		func(_ *IDMaker, e *event.Event) { e.AggregateType = x },
		func(_ *IDMaker, e *event.Event) { e.AggregateID = x },
		func(_ *IDMaker, e *event.Event) { e.EventType = x },
		func(_ *IDMaker, e *event.Event) { e.Payload = x },
		func(_ *IDMaker, e *event.Event) { e.Headers = x },
		func(_ *IDMaker, e *event.Event) { e.CreatedAt = x },
		func(_ *IDMaker, e *event.Event) { e.Extra[0] = x },
	} {
		id := makeID(change)
		if seen[id] {
			t.Errorf("change %d gives the id of another message", i)
		}
		seen[id] = true
	}
}
