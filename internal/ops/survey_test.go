package ops_test

import (
	"net/http"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// A survey reads Postgres. If it is asked for before the record is written, the problem stays hidden until the next one.
func TestSurveyIsAskedForAfterTheRecord(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, c := range []struct{ name, cause, lockedTable, records string }{
		{"parked", `insert into events (aggregate_type, event_type, payload, headers) values ('order', 'placed', '{}', '{"Nats-Rollup": "all"}')`,
			"outbox_relay_leftovers", `events where status = 'failed'`},
		{"skipped", `select pg_logical_emit_message(true, 'outbox_event:' || 'events'::regclass::oid, repeat('a', 64) || ' x')`,
			"outbox_relay_skipped", `outbox_relay_skipped`},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			e := newEnds(t)
			hasRows := func(from string) (found bool) {
				if err := e.sql.QueryRow(t.Context(), `select exists (select from `+from+`)`).Scan(&found); err != nil {
					t.Fatal(err)
				}
				return found
			}
			s := serve(t, e.config())
			s.run()
			s.await("/readyz", http.StatusOK, "streaming")
			requests := s.relay.Board().SurveyWanted()

			release := e.lockTable(t, c.lockedTable)
			e.exec(t, c.cause)
			testenv.Eventually(t, "the recorder to wait for the lock", func() bool {
				return hasRows(`pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'`)
			})
			if len(requests) > 0 {
				t.Fatal("a survey is asked for while nothing is recorded")
			}
			release()
			testenv.Eventually(t, "the request for a survey", func() bool { return len(requests) > 0 })
			if !hasRows(c.records) {
				t.Error("the survey would find no record")
			}
		})
	}
}
