package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// countedConn is a connection to a database with the tables free and locked. It counts the server's messages.
type countedConn struct {
	conn                   *pgx.Conn
	trips, errors, notices atomic.Int64
}

func connectAndRun(t *testing.T, url string, statements ...string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	if err := postgres.Each(t.Context(), conn, statements...); err != nil {
		t.Fatal(err)
	}
	return conn
}

func connectCounted(t *testing.T) *countedConn {
	t.Helper()
	url := testenv.Database(t, testenv.Postgres(t))
	connectAndRun(t, url, `create table free as select 'row' as v; create table locked (v text)`, `begin; lock table locked`)
	c := &countedConn{}
	counters := map[byte]*atomic.Int64{'Z': &c.trips, 'E': &c.errors, 'N': &c.notices}
	c.conn = connectAndRun(t, testenv.WireProxy(t, url, func(link *testenv.WireLink) {
		link.ToClient = func(m testenv.WireMessage) []testenv.WireMessage {
			if counter := counters[m.Kind]; counter != nil {
				counter.Add(1)
			}
			return []testenv.WireMessage{m}
		}
	}), postgres.LimitLockWaits)
	c.trips.Store(0)
	return c
}

// runScript runs queries that semicolons separate, and returns the last value.
func runScript(ctx context.Context, conn postgres.Queryer, script string) (value string, err error) {
	for sql := range strings.SplitSeq(script, ";") {
		if value, err = postgres.Value[string](ctx, conn, sql); err != nil {
			break
		}
	}
	return value, err
}

func TestReadEachSharesRoundTrips(t *testing.T) {
	t.Parallel()
	c := connectCounted(t)
	var scripts, want []string
	for i := range 1000 {
		scripts = append(scripts, fmt.Sprintf("%sselect '%d'", strings.Repeat("table free;", i%3), i))
		want = append(want, fmt.Sprint(i))
	}
	got, err := postgres.ReadEach(t.Context(), c.conn, scripts, runScript)
	if err != nil || !slices.Equal(got, want) || c.trips.Load() > 10 || c.notices.Load() > 0 {
		t.Errorf("%d round trips and %d notices for %v, %v", c.trips.Load(), c.notices.Load(), got, err)
	}
}

func TestReadEachLetsATableFailAlone(t *testing.T) {
	t.Parallel()
	c := connectCounted(t)
	scripts := []string{"table free", "table locked", "table free", "table absent", "select (1 / n)::text from generate_series(-1, 0) n", "table free"}
	got, err := postgres.ReadEach(t.Context(), c.conn, scripts, func(ctx context.Context, conn postgres.Queryer, script string) (string, error) {
		value, err := runScript(ctx, conn, script)
		if refusal, isRefused := errors.AsType[*pgconn.PgError](err); isRefused {
			return refusal.Code, nil
		}
		return value, err
	})
	want := []string{"row", pgerrcode.LockNotAvailable, "row", pgerrcode.UndefinedTable, pgerrcode.DivisionByZero, "row"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}

func TestReadEachWaitsForOneLock(t *testing.T) {
	t.Parallel()
	c := connectCounted(t)
	_, err := postgres.ReadEach(t.Context(), c.conn, slices.Repeat([]string{"table locked"}, 20), runScript)
	if !postgres.IsLockConflict(err) || c.errors.Load() != 1 || c.conn.PgConn().TxStatus() != 'I' {
		t.Errorf("%v after %d errors, in the state %c", err, c.errors.Load(), c.conn.PgConn().TxStatus())
	}
}

func TestReadEachReturnsTheErrorOfTheFirstItem(t *testing.T) {
	t.Parallel()
	c := connectCounted(t)
	for _, start := range []string{"select", "begin"} {
		if err := postgres.Each(t.Context(), c.conn, start); err != nil {
			t.Fatal(err)
		}
		_, err := postgres.ReadEach(t.Context(), c.conn, []string{"table free; table absent", "table locked"}, runScript)
		if !postgres.HasCode(err, pgerrcode.UndefinedTable) {
			t.Errorf("after %s: %v", start, err)
		}
	}
	if c.conn.PgConn().TxStatus() == 'I' {
		t.Error("the caller's transaction has ended")
	}
}

func TestReadEachKeepsNoLockOrSetting(t *testing.T) {
	t.Parallel()
	c := connectCounted(t)
	scripts := []string{"table free", "select count(*)::text from pg_locks where pid = pg_backend_pid() and relation = 'free'::regclass", "show enable_sort"}
	got, err := postgres.ReadEachWith(t.Context(), c.conn, map[string]string{"enable_sort": "off"}, scripts, runScript)
	if err != nil || !slices.Equal(got, []string{"row", "0", "off"}) {
		t.Errorf("got %v, %v", got, err)
	}
	if setting, err := runScript(t.Context(), c.conn, "show enable_sort"); setting != "on" {
		t.Errorf("the session has %q, %v", setting, err)
	}
}

func TestReadEachEndsWithItsConnection(t *testing.T) {
	t.Parallel()
	c := connectCounted(t)
	scripts := []string{"table free; table free", "select pg_terminate_backend(pg_backend_pid())::text from pg_sleep(0.01)", "table free"}
	if _, err := postgres.ReadEach(t.Context(), c.conn, scripts, runScript); !postgres.HasCode(err, pgerrcode.AdminShutdown) {
		t.Errorf("got %v", err)
	}
}
