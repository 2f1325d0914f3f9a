package testenv

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/pgserver"
)

// startTimeout leaves time for a download.
const startTimeout = 5 * time.Minute

// logToStderr shows progress at once, which tb.Log does not.
func logToStderr(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }

// copiesOfBlank has the names of the tests that have a copy of the blank cluster.
var copiesOfBlank sync.Map

// OwnPostgres starts a cluster for this test alone, with settings for its postgresql.conf. A failing test logs the end of the
// server's log. No other cluster of the test has its system identifier.
func OwnPostgres(tb testing.TB, settings map[string]string) *pgserver.Cluster {
	tb.Helper()
	NotShort(tb)
	// A copy costs a fraction of initdb, but keeps the identifier. So only a test's first cluster is one.
	if isListed(tb, &copiesOfBlank) {
		return owned(tb, func(ctx context.Context) (*pgserver.Cluster, error) {
			return pgserver.Start(ctx, pgserver.Options{Settings: settings, Logf: logToStderr, InMemory: true})
		})
	}
	copiesOfBlank.Store(tb.Name(), true)
	return owned(tb, func(ctx context.Context) (*pgserver.Cluster, error) { return blankSeed.start(ctx, tb, settings) })
}

// SeasonedPostgres is OwnPostgres for a test that takes a seasoned or inhabited database. It copies a cluster that has
// their templates, which saves seconds. All copies have one system identifier, and need wal_level=logical.
func SeasonedPostgres(tb testing.TB, settings map[string]string) *pgserver.Cluster {
	tb.Helper()
	NotShort(tb)
	return owned(tb, func(ctx context.Context) (*pgserver.Cluster, error) { return seasonedSeed.start(ctx, tb, settings) })
}

// OwnPostgresSince is OwnPostgres of at least that major version.
func OwnPostgresSince(tb testing.TB, major int, settings map[string]string) *pgserver.Cluster {
	tb.Helper()
	CI(tb) // it may download a second version
	return owned(tb, func(ctx context.Context) (*pgserver.Cluster, error) {
		usual, err := pgserver.Find(ctx, pgserver.Options{Logf: logToStderr})
		if err != nil {
			return nil, err
		}
		return pgserver.Start(ctx, pgserver.Options{Major: max(major, usual.Major), Settings: settings, Logf: logToStderr})
	})
}

// PostgresProgram returns the path of a program of the cluster's installation, such as pg_dump. If POSTGRES_BIN names a folder
// that lacks it, the test is skipped.
func PostgresProgram(tb testing.TB, c *pgserver.Cluster, name string) string {
	tb.Helper()
	path, err := exec.LookPath(filepath.Join(c.Bin(), name))
	if err != nil && os.Getenv("POSTGRES_BIN") != "" {
		tb.Skipf("POSTGRES_BIN has no %s", name)
	}
	if err != nil {
		tb.Fatal(err)
	}
	return path
}

// CopyPostgres is a copy of a cluster that is stopped, and not started either;
// see pgserver.Copy.
func CopyPostgres(tb testing.TB, c *pgserver.Cluster, signal string, settings map[string]string) *pgserver.Cluster {
	tb.Helper()
	return owned(tb, func(ctx context.Context) (*pgserver.Cluster, error) { return c.Copy(ctx, signal, settings) })
}

// owned starts a cluster that the test closes.
func owned(tb testing.TB, start func(context.Context) (*pgserver.Cluster, error)) *pgserver.Cluster {
	tb.Helper()
	NotShort(tb)
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	c, err := start(ctx)
	if err != nil {
		tb.Fatalf("start Postgres: %v", err)
	}
	tb.Cleanup(func() {
		if crash := c.FindSegfault(); crash != "" {
			tb.Errorf("a process of Postgres has crashed:\n%s", crash)
		}
		if tb.Failed() {
			tb.Logf("end of the log of Postgres:\n%s", c.LogTail())
		}
		if err := c.Close(); err != nil {
			tb.Errorf("close Postgres: %v", err)
		}
		chargeCPU(tb, c.CPU())
	})
	return c
}

var databases atomic.Int64

// Database creates an empty database named after the test and returns its URL: for
// a test that says why it does not take a SeasonedDatabase. Cleanup
// drops it with its replication slots, whoever still uses them; it leaves a
// cluster alone that no longer runs.
func Database(tb testing.TB, c *pgserver.Cluster) string {
	tb.Helper()
	name := databaseName(tb.Name(), databases.Add(1))
	createDatabase(tb, c, name, "")
	return c.URL(name)
}

// EncodedDatabase is Database whose text is in another encoding than UTF8.
func EncodedDatabase(tb testing.TB, c *pgserver.Cluster, encoding string) string {
	tb.Helper()
	name := databaseName(tb.Name(), databases.Add(1))
	createDatabase(tb, c, name, "TEMPLATE template0 LOCALE 'C' ENCODING '"+encoding+"'")
	return c.URL(name)
}

// LocalizedDatabase is Database whose text sorts as in a language, such as et. It needs a Postgres with ICU.
func LocalizedDatabase(tb testing.TB, c *pgserver.Cluster, language string) string {
	tb.Helper()
	name := databaseName(tb.Name(), databases.Add(1))
	createDatabase(tb, c, name, "TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE '"+language+"'")
	return c.URL(name)
}

// createDatabase creates a database that Cleanup drops.
func createDatabase(tb testing.TB, c *pgserver.Cluster, name, options string) {
	tb.Helper()
	testProcessCPU.include(tb)
	if err := execute(c, "CREATE DATABASE "+postgres.Quote(name)+" "+options); err != nil {
		tb.Fatalf("create database %s: %v", name, err)
	}
	tb.Cleanup(func() {
		if !c.Running() {
			return
		}
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		if err := c.DropDatabase(ctx, name); err != nil {
			tb.Errorf("drop database %s: %v", name, err)
		}
	})
}

// databaseName makes a name of at most 63 bytes that needs no quotes.
func databaseName(test string, n int64) string {
	plain := strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= '0' && r <= '9' {
			return r
		}
		return '_'
	}, strings.ToLower(test))
	return fmt.Sprintf("t%d_%.40s", n, plain)
}

func execute(c *pgserver.Cluster, sql string) error {
	return withConn(c, "postgres", func(ctx context.Context, conn *pgx.Conn) error { return postgres.Each(ctx, conn, sql) })
}

// withConn lends a connection to a database of the cluster, for as long as patience.
func withConn(c *pgserver.Cluster, database string, use func(context.Context, *pgx.Conn) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	conn, err := pgx.Connect(ctx, c.URL(database))
	if err != nil {
		return err
	}
	return errors.Join(use(ctx, conn), conn.Close(ctx))
}
