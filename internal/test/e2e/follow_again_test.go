package e2e

import (
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// An ORM that saves an entity again also writes the marker that it has loaded. A row that was parked or scheduled is sent only once.
func TestRowsThatAreSentAgainAreReported(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "second table")
	r := f.streaming()
	f.run(`insert into {} (id, payload, due) values (1, 'a', null), (2, repeat('x', 2000000), null), (3, 'swept', now() + '2 s')`)
	f.requirePayloads("a", "swept")
	f.upsert(2, "corrected")
	want := []string{"a", "swept", "corrected"}
	f.requirePayloads(want...)
	requireNotLogged(t, r, "sent again")
	for _, payload := range []string{"a", "a", "b"} {
		f.upsert(1, payload)
		want = append(want, payload)
		f.requirePayloads(want...)
	}
	f.awaitMetric(`outbox_relay_rows_sent_again_total{reason="same"}`, 2)
	f.awaitMetric(`outbox_relay_rows_sent_again_total{reason="changed"}`, 1)
	if n := strings.Count(r.Logs(), "sent again with the same content"); n != 1 {
		t.Errorf("the log reports it %d times, want once", n)
	}
	requireWords(t, r.Logs(), "ORM")
}
