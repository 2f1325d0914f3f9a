package examples

// This file tests the manual's recipes that avoid repeated events, and encoded dots in subjects.

import (
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
)

const insertPlaced = `insert into events (aggregate_type, event_type, payload) select 'order', 'placed', '{}' from generate_series(1, $1)`

func TestKeyedInsertIsPublishedOnce(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setup(t)
	env := map[string]string{"OUTBOX_SLOT": testenv.SlotName(t, s.url)}
	writer, err := pgx.Connect(t.Context(), s.asWriter())
	s.must(err)
	defer func() { s.must(writer.Close(t.Context())) }()
	recipe := producingSQL(t, "Writing an event only once")
	s.exec(recipe[0])
	s.command(env, "migrate") // must leave the column and its grants
	s.relay(env).WaitLog("streaming")
	for _, wantRows := range []int64{1, 0} {
		tag, err := writer.Exec(t.Context(), recipe[1])
		if err != nil || tag.RowsAffected() != wantRows {
			t.Fatalf("the insert gave %q and %v, want %d rows", tag, err, wantRows)
		}
		s.command(env, "wait")
		s.messages("EVENTS", 1)
	}
}

func TestRowsThatAreLoadedBackAreNotPublished(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "mark")
	t.Parallel()
	for _, mode := range []string{"mark", "keep"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			s := setup(t)
			env := map[string]string{"OUTBOX_SLOT": testenv.SlotName(t, s.url), "OUTBOX_AFTER_PUBLISH": mode}
			relay := s.relay(env)
			relay.WaitLog("streaming")
			s.exec(insertPlaced, 20)
			s.command(env, "wait")
			s.exec(`create table saved_events as select * from events; alter table saved_events add primary key (id); truncate events`)
			if mode == "keep" {
				s.exec(`update saved_events set status = 'published' where status = 'pending'`)
			}
			s.exec(manualSQL(t, "operating.md", "## Loading rows back")[0])
			relay.WaitLog("ignored an inserted row whose status isn't pending")
			s.exec(insertPlaced, 1)
			s.command(env, "wait")
			s.messages("EVENTS", 21)
			s.require(s.count(`select count(*) from saved_events`), `select count(*) from events join saved_events using (id, status)`)
			s.command(env, "verify")
		})
	}
}

func TestExistingStreamGetsSubjectsWithDots(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const insertDotted = `insert into events (aggregate_type, event_type, payload) values ('order', 'line.created', '{}')`
	s := setupNoStream(t)
	env := map[string]string{"OUTBOX_SLOT": testenv.SlotName(t, s.url)}
	relay := s.relay(env)
	relay.WaitLog("streaming")
	s.exec(insertDotted)
	s.command(env, "wait")
	relay.Terminate()

	stream, err := s.js.Stream(t.Context(), "EVENTS")
	s.must(err)
	config := stream.CachedInfo().Config
	config.Subjects = []string{"events.*.>"}
	_, err = s.js.UpdateStream(t.Context(), config)
	s.must(err)
	env["OUTBOX_SUBJECT"] = "events.{aggregate_type}.{event_type>}"
	s.relay(env).WaitLog("streaming")
	s.exec(insertDotted)
	s.command(env, "wait")

	var subjects []string
	for _, msg := range s.messages("EVENTS", 2) {
		subjects = append(subjects, msg.Subject())
	}
	if want := []string{"events.order.line=2Ecreated", "events.order.line.created"}; !slices.Equal(subjects, want) {
		t.Errorf("the subjects are %q, want %q", subjects, want)
	}
	s.command(env, "verify")
}
