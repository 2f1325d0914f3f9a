package e2e

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/test/testenv"
)

// A lock timeout that fires just after the PREPARE leaves the statement behind.
func TestLockProbeSurvivesItsLeftOverStatement(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupBare(t, testenv.Postgres(t))
	b.exec(`create table box (id int)`)
	conn, err := pgx.Connect(t.Context(), b.env["OUTBOX_POSTGRES_URL"])
	b.must(err)
	defer conn.Close(t.Context())
	_, err = conn.Exec(t.Context(), `prepare outbox_relay_awaits_lock as select`)
	b.must(err)
	if isLocked, err := mapping.AwaitWritable(t.Context(), conn, "box"); isLocked || err != nil {
		t.Errorf("locked: %t, %v", isLocked, err)
	}
}
