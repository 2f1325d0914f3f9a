package checkpoint_test

import (
	"testing"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
)

// Each table has a statement of its own, and only the first one moves the checkpoint.
func TestMarksOfSeveralTablesCommitWithTheCheckpoint(t *testing.T) {
	b := setup(t)
	b.exec(`create table more (like events including all)`)
	b.table = b.table.WithTables([]outbox.Table{{Schema: "public", Name: "more"}})
	store, _ := b.begun("relay")
	id := b.rows()[0]
	b.exec(`insert into more select * from events where id = $1`, id)
	both := checkpoint.Outcomes{Items: []tracker.Item{
		{ID: []byte(id), Outcome: tracker.Stored},
		{ID: []byte(`"public"."more":` + id), Outcome: tracker.Stored},
	}}
	statuses := func() string {
		return b.text(`select e.status || ' ' || m.status from events e join more m using (id)`)
	}

	if _, err := store.Advance(t.Context(), checkpoint.Advance{Position: event.Position{Commit: 50}}, both); err == nil {
		t.Fatal("the checkpoint has moved backwards")
	}
	if got := statuses(); got != "pending pending" {
		t.Fatalf("the checkpoint hasn't moved, and the rows are %s", got)
	}

	b.must(advance(t.Context(), store, checkpoint.Advance{Position: event.Position{Commit: 150}}))
	b.exec(`update outbox_relay_checkpoints set facts = facts`) // the store now knows an outdated address of the row
	recorded, err := store.Advance(t.Context(), checkpoint.Advance{Position: event.Position{Commit: 200}}, both)
	b.must(err)
	if others := store.TakeMarkedByOthers(); recorded.Published != 2 || others != 0 || statuses() != "published published" {
		t.Errorf("the store has marked %d rows, and blames others for %d; the rows are %s", recorded.Published, others, statuses())
	}
}
