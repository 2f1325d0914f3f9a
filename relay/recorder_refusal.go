package relay

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tracker"
	"outbox-relay/internal/postgres"
)

// The rows belong to the application, and so do its constraints, triggers and foreign keys. Any of them can
// refuse what the relay writes to a row, for as long as it exists. Such an outcome becomes a leftover and is
// tried again apart from the others, so that neither the checkpoint nor the other rows wait for it.

// refuses reports whether Postgres refuses to change rows. Such an error holds for certain rows, or as long
// as a trigger exists, and says nothing about other statements of the relay. An error with a Where was
// raised inside a function, such as a trigger. A missing right counts where the relay has other tables, which don't wait for it.
//
// Source: https://www.postgresql.org/docs/current/errcodes-appendix.html
func refuses(err error) bool {
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) || passesInPostgres(pgErr.Code) {
		return false
	}
	var ofTable *checkpoint.TableError
	return pgErr.Where != "" || errors.As(err, &ofTable) && lacksRight(err) || postgres.InClass(pgErr.Code,
		pgerrcode.FeatureNotSupported, // a rule
		pgerrcode.DataException,       // a generated column, a counter that overflows
		pgerrcode.IntegrityConstraintViolation,
		pgerrcode.TriggeredDataChangeViolation,
		pgerrcode.WithCheckOptionViolation,
		pgerrcode.ProgramLimitExceeded, // the row of an index
		pgerrcode.PLpgSQLError) ||
		// Another publication wants a replica identity, or does not publish it.
		pgErr.Code == pgerrcode.ObjectNotInPrerequisiteState || pgErr.Code == pgerrcode.InvalidColumnReference
}

// refusedBy returns the table whose rows Postgres refuses to change; refused is false if err says something else. With one table,
// and where nothing tells which one it was, the name stands for all.
func refusedBy(err error) (table string, refused bool) {
	var of *checkpoint.TableError
	if errors.As(err, &of) {
		table = of.Table
	}
	return table, refuses(err)
}

// because returns in one line what Postgres says about an error, with the function that raised it. It leaves out details
// that can have the whole row, and so the payload.
func because(err error) string {
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) {
		return err.Error()
	}
	text := fmt.Sprintf("%s (SQLSTATE %s)", pgErr.Message, pgErr.Code)
	if pgErr.Detail != "" && (pgErr.Code == pgerrcode.ForeignKeyViolation || pgErr.Code == pgerrcode.RaiseException) {
		text += ": " + pgErr.Detail
	}
	if pgErr.Where != "" {
		text += ", in " + raisedIn(pgErr)
	}
	return text
}

// raisedIn returns the innermost function or statement in which the error was raised.
func raisedIn(pgErr *pgconn.PgError) string {
	where, _, _ := strings.Cut(pgErr.Where, "\n")
	return where
}

// unchanged is the reason for a leftover whose write no error has refused.
const unchanged = "the write to the row had no effect: a trigger or policy of the table ignores or reverts it"

// leastBatch is the size at which the search for the refused row ends: the outcomes of so many events
// become leftovers together, and the rest of the search happens there.
const leastBatch = 8

// maxHolding bounds the time in which all outcomes of a table become leftovers without an attempt to write them, after
// refusals in a row.
const maxHolding = 30 * time.Second

// refusals decides how many outcomes the next statement writes, and of which tables. After a refusal it takes an eighth, until the
// refused row has at most leastBatch-1 others with it. If every row of a table is refused, which a trigger can do, none of its rows
// is tried for a while. The zero value is that of tables that have refused nothing.
type refusals struct {
	limit  int                 // of the next statement; 0: recordLimit
	tables map[string]*refusal // those that have refused their rows since they last took one, by names as in checkpoint.Tables
}

// refusal is what is known of a table that refuses its rows.
type refusal struct {
	inARow int       // the smallest batches that were refused one after the other
	until  time.Time // until then all its outcomes become leftovers; zero: none do
}

// hold returns the tables whose outcomes become leftovers now.
func (f *refusals) hold(now time.Time) checkpoint.Tables {
	held := checkpoint.Tables{}
	for name, table := range f.tables {
		if now.Before(table.until) {
			held[name] = true
		}
	}
	return held
}

// refused records that a table refused a statement with n outcomes. It returns true if its own are to become
// leftovers, and false if fewer are to be tried.
func (f *refusals) refused(name string, n int, now time.Time) (keep bool) {
	if n > leastBatch {
		f.limit = max(n/8, leastBatch)
		return false
	}
	if f.tables[name] == nil {
		if f.tables == nil {
			f.tables = map[string]*refusal{}
		}
		f.tables[name] = &refusal{}
	}
	table := f.tables[name]
	f.limit = leastBatch
	if table.inARow++; table.inARow > 2 {
		f.limit = 0 // the other tables are as fast as before
		table.until = now.Add(min(time.Second<<min(table.inARow-3, 8), maxHolding))
	}
	return true
}

// written records that a statement wrote rows of these tables: the next one may write twice as many.
func (f *refusals) written(names ...string) {
	for _, name := range names {
		delete(f.tables, name)
	}
	if f.limit *= 2; f.limit >= recordLimit {
		f.limit = 0
	}
}

// recordOrHold records the outcomes of these events with write. Those of tables whose rows Postgres refuses to change become
// leftovers.
func (r reports) recordOrHold(items []tracker.Item, write func(checkpoint.Outcomes) (checkpoint.Recorded, error)) error {
	for held := (checkpoint.Tables{}); ; {
		_, err := write(checkpoint.Outcomes{Items: items, Hold: held})
		table, refused := refusedBy(err)
		if !refused || held[table] {
			return err
		}
		r.refusal(err)
		held[table] = true
	}
}

// refusal reports that Postgres refuses to change rows.
func (r reports) refusal(err error) {
	r.causes.unwritten.Again("Postgres refuses to write outcomes to rows: they wait in outbox_relay_leftovers", "error", because(err))
	r.causes.unwritten.Lapse("Postgres accepts outcomes again")
}

// countRefused exports how many of the waiting rows Postgres refuses, so that alerts can tell them from locked ones.
func (w *rowWriter) countRefused(ctx context.Context) (err error) {
	var progress checkpoint.Progress
	if w.leftovers.waiting > 0 {
		progress, err = w.db.store.Progress(ctx)
	}
	if err == nil {
		w.report.metrics.rowsRefused.Set(float64(progress.Refused))
	}
	return err
}
