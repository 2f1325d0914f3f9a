package testenv

import (
	"context"
	"regexp"
	"testing"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/test/testenv/pgserver"
)

func query[T any](tb testing.TB, url, sql string, args ...any) T {
	tb.Helper()
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		tb.Fatal(err)
	}
	defer conn.Close(ctx)
	var value T
	if err := conn.QueryRow(ctx, sql, args...).Scan(&value); err != nil {
		tb.Fatalf("%s: %v", sql, err)
	}
	return value
}

func TestPostgresIsShared(t *testing.T) {
	first := Postgres(t)
	if Postgres(t) != first {
		t.Error("a second call returns another cluster")
	}
	t.Run("subtest", func(t *testing.T) {
		if Postgres(t) != first {
			t.Error("a subtest gets another cluster than its parent")
		}
	})
}

// namedTB stands for another top-level test.
type namedTB struct {
	testing.TB
	name string
}

func (n namedTB) Name() string { return n.name }

func TestSimultaneousTestsShareAClusterOnlyInTheDefaultTier(t *testing.T) {
	markForRerunInCI(t)
	first := Postgres(t)
	second := Postgres(namedTB{t, "TestAnother"})
	if isShared := first == second; isShared != (runningTier == defaultTier) {
		t.Errorf("in tier %d, the cluster is shared: %t", runningTier, isShared)
	}
}

func TestOwnPostgres(t *testing.T) {
	c := OwnPostgres(t, map[string]string{"wal_sender_timeout": "1234"})
	if got := query[string](t, c.URL("postgres"), "SHOW wal_sender_timeout"); got != "1234ms" {
		t.Errorf("wal_sender_timeout = %s", got)
	}
	Database(t, c) // its Cleanup must bear a stopped cluster
	if err := c.Stop(t.Context(), pgserver.Immediate); err != nil {
		t.Fatal(err)
	}
}

// TestDatabaseIsDroppedInUse has an idle slot, one that a session streams from,
// and a session in a transaction.
func TestDatabaseIsDroppedInUse(t *testing.T) {
	c := Postgres(t)
	var name string
	var walsender *pgconn.PgConn // the garbage collector would close it
	t.Run("Uses it, \"quoted\" & with a name longer than Postgres takes", func(t *testing.T) {
		url := Database(t, c)
		name = query[string](t, url, "SELECT current_database()")
		query[string](t, url, "SELECT slot_name FROM pg_create_logical_replication_slot('testenv_idle', 'pgoutput')")
		query[string](t, url, "SELECT slot_name FROM pg_create_logical_replication_slot('testenv_busy', 'pgoutput')")
		walsender = stream(t, url, "testenv_busy")
	})
	if walsender != nil {
		_ = walsender.Close(t.Context())
	}
	if !regexp.MustCompile(`^[a-z0-9_]{1,63}$`).MatchString(name) {
		t.Errorf("database name %q", name)
	}
	left := query[int](t, c.URL("postgres"), `SELECT (SELECT count(*) FROM pg_database WHERE datname = $1)
		+ (SELECT count(*) FROM pg_replication_slots WHERE database = $1)`, name)
	if left != 0 {
		t.Errorf("%d databases or slots left of %s", left, name)
	}
}

// stream leaves a walsender active on slot: dropping the database has to end it.
func stream(t *testing.T, url, slot string) *pgconn.PgConn {
	t.Helper()
	ctx := context.Background()
	conn, err := pgconn.Connect(ctx, url+"&replication=database")
	if err != nil {
		t.Fatal(err)
	}
	options := pglogrepl.StartReplicationOptions{PluginArgs: []string{"proto_version '1'", "publication_names 'p'"}}
	if err := pglogrepl.StartReplication(ctx, conn, slot, 0, options); err != nil {
		t.Fatal(err)
	}
	if !query[bool](t, url, "SELECT active FROM pg_replication_slots WHERE slot_name = $1", slot) {
		t.Fatal("the slot is not in use")
	}
	return conn
}
