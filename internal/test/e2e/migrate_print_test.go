package e2e

import (
	"database/sql"
	"testing"
	"testing/fstest"

	"github.com/golang-migrate/migrate/v4"
	migratepgx "github.com/golang-migrate/migrate/v4/database/pgx/v5"
	"github.com/golang-migrate/migrate/v4/source/iofs"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/pressly/goose/v3"

	"outbox-relay/internal/test/testenv"
)

// nextMigration is the application's, and records the session in which it runs.
const nextMigration = `create table next as select current_setting('search_path') || ' ' || current_setting('lock_timeout') as settings;`

func (b *bundle) printMigration(args ...string) string {
	b.Helper()
	r := b.startCommand(append([]string{"migrate", "--print"}, args...)...)
	requireEnd(b, r, 0)
	return r.Logs()
}

func (b *bundle) openDB() *sql.DB {
	db := stdlib.OpenDB(*b.sql.Config())
	b.Cleanup(func() { b.must(db.Close()) })
	return db
}

func (b *bundle) applyByGoose(script string) {
	b.Helper()
	provider, err := goose.NewProvider(goose.DialectPostgres, b.openDB(), fstest.MapFS{
		"1_outbox.sql": {Data: []byte(script)},
		"2_next.sql":   {Data: []byte("-- +goose Up\n" + nextMigration)},
	})
	b.must(err)
	_, err = provider.Up(b.Context())
	b.must(err)
}

func (b *bundle) applyByGolangMigrate(script string) {
	b.Helper()
	source, err := iofs.New(fstest.MapFS{"1_outbox.up.sql": {Data: []byte(script)}, "2_next.up.sql": {Data: []byte(nextMigration)}}, ".")
	b.must(err)
	driver, err := migratepgx.WithInstance(b.openDB(), &migratepgx.Config{})
	b.must(err)
	defer func() { b.must(driver.Close()) }()
	m, err := migrate.NewWithInstance("iofs", source, "pgx", driver)
	b.must(err)
	b.must(m.Up())
}

// Under each tool, the printed SQL does all that migrate does, and leaves the session as it was.
func TestPrintedMigration(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "psql")
	t.Parallel()
	for name, apply := range map[string]func(*bundle, string){
		"psql":                  func(b *bundle, script string) { b.runPsql(script + script + nextMigration) },
		"psql in a transaction": func(b *bundle, script string) { b.runPsql(script+nextMigration, "--single-transaction") },
		"goose":                 (*bundle).applyByGoose,
		"golang-migrate":        (*bundle).applyByGolangMigrate,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupUnmigrated(t)
			b.exec(`create schema shop; create schema depot`)
			b.env["OUTBOX_TABLE"] = "shop.events,depot.outbox"
			apply(b, b.printMigration("--grant-relay", "relay"))
			if settings := b.text(`select settings from public.next`); settings != `"$user", public 0` {
				t.Errorf("the next migration ran with search_path and lock_timeout %s", settings)
			}
			b.requireNothingToMigrate("--grant-relay", "relay")
			b.requireOutboxWorks("shop", "events")
		})
	}
}

// Without ON_ERROR_STOP or a transaction, psql continues after an error.
func TestPrintedMigrationIsAllOrNothing(t *testing.T) {
	t.Parallel()
	b := setupUnmigrated(t)
	b.exec(applicationOutbox)
	before := b.dumpSchema()
	b.runClient("psql", b.printMigration(), "-X")
	if b.dumpSchema() != before {
		t.Error("the refused migration changed the database")
	}
	b.requireOwnIDIsKept("a")
}
