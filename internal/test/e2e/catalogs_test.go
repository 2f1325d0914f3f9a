package e2e

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// listUsedCatalogs returns the tables and views of pg_catalog that the program's source names.
func listUsedCatalogs(t *testing.T) (names []string) {
	var words []string
	err := filepath.WalkDir("../../..", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || slices.Contains([]string{"test", "tools", "inbox", "examples", ".git"}, entry.Name()) && entry.IsDir() {
			return filepath.SkipDir
		}
		if !strings.HasSuffix(path, ".go") && !strings.HasSuffix(path, ".sql") || strings.HasSuffix(path, "_test.go") {
			return nil
		}
		source, err := os.ReadFile(path)
		words = append(words, regexp.MustCompile(`\bpg_\w+`).FindAllString(string(source), -1)...)
		return err
	})
	b := setupFresh(t)
	b.must(err)
	b.must(b.sql.QueryRow(t.Context(), `select array_agg(relname::text order by relname) from pg_class
		where relnamespace = 'pg_catalog'::regnamespace and relkind in ('r', 'v') and relname = any ($1)`, words).Scan(&names))
	return names
}

// Either events flow, or the relay can't start, and doctor fails with a statement that lets it.
func TestEachCatalogCanBeWithheld(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const insertBuiltIn = `insert into events (aggregate_type, event_type, payload) values ('order', 'placed', '{}')`
	layouts := map[string]func(*testing.T) (b *bundle, insert string){
		"built-in": func(t *testing.T) (*bundle, string) {
			b := setupFresh(t)
			b.forgetFailures()
			b.env = b.asRelay(b.with())
			return b, insertBuiltIn
		},
		"partitioned, rows, any": func(t *testing.T) (*bundle, string) {
			b := setupPartitioned(t)
			b.forgetFailures()
			b.env = b.asRelay(b.with("FOLLOW=rows", "STREAM_MODE=any", "RETENTION=1d", "PUBLISH_PENDING=true"))
			b.declareStream(jetstream.StreamConfig{})
			return b, insertBuiltIn
		},
		"as-is": func(t *testing.T) (*bundle, string) {
			g := setupGuest(t, textbookTable, textbookVariables...)
			g.migrate()
			return g.bundle, `insert into box default values`
		},
	}
	for _, catalog := range listUsedCatalogs(t) {
		for name, setup := range layouts {
			t.Run(catalog+" "+name, func(t *testing.T) {
				t.Parallel()
				b, insert := setup(t)
				b.exec(insert)
				b.exec(`revoke select on ` + catalog + ` from public`)
				doctor := b.startCommand("doctor")
				if doctor.Wait(time.Minute) != 0 {
					grant := regexp.MustCompile(`GRANT SELECT ON pg_catalog\.` + catalog + ` TO "\w+"`).FindString(unwrap(doctor.Logs()))
					if grant == "" {
						t.Fatalf("doctor fails without a grant for the catalog:\n%s", doctor.Logs())
					}
					b.start().WaitLog("prints the grant if the relay needs it")
					b.exec(grant)
					b.runToEnd(0, "doctor")
				}
				b.streaming()
				b.exec(insert)
				testenv.EventuallyWithin(t, time.Minute, "both events", func() bool { return b.last() == 2 })
			})
		}
	}
}

func TestQuoteAllIdentifiersChangesNothing(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupUnmigrated(t)
	b.exec(`alter database ` + pgx.Identifier{b.database()}.Sanitize() + ` set quote_all_identifiers = on`)
	b.sql = b.connect()
	b.migrate()
	b.requireNothingToMigrate()
	b.streaming()
	ids := append(b.insert(1), b.emitMany(1)...)
	parked := b.reject(1)
	b.runToEnd(0, "wait")
	b.fix()
	b.exec(`select outbox_retry_all()`)
	b.requireStream(append(ids, parked...))
	for _, command := range [][]string{{"wait"}, {"doctor"}, {"verify"}, {"show", ids[0]}, {"replay", "--all", "--yes"}} {
		b.runToEnd(0, command...)
	}
	b.requireNothingWrong()
}

// outbox_emit runs with its owner's privileges, and doctor checks only the relay's.
func TestEmitNeedsNoPgDatabase(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFresh(t)
	b.forgetFailures()
	owner := b.slot() + "_owner"
	b.exec(`create role ` + owner + `; grant all on all tables in schema public to ` + owner + `; grant all on all functions in schema public to ` + owner)
	b.exec(b.text(`select string_agg(format('alter function %s owner to %I', oid::regprocedure, $1::text), '; ') from pg_proc
		where pronamespace = 'public'::regnamespace and prosecdef`, owner))
	b.exec(`revoke select on pg_database from public`)
	b.streaming()
	b.emitMany(1)
	testenv.EventuallyWithin(t, 30*time.Second, "the emitted event", func() bool { return b.last() == 1 })
}
