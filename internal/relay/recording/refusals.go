package recording

import (
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/backoff"
)

// The rows belong to the application, and so do its constraints, triggers and foreign keys. Any of them can
// refuse the relay's write to a row, for as long as it exists. Such an outcome becomes a leftover and is
// tried again apart from the others, so that neither the checkpoint nor the other rows wait for it.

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

// refusal is the state of a table that refuses its rows.
type refusal struct {
	inARow int       // the smallest batches that were refused one after the other
	until  time.Time // until then all its outcomes become leftovers; zero: none do
}

// heldTables returns the tables whose outcomes become leftovers now.
func (f *refusals) heldTables(now time.Time) checkpoint.Tables {
	held := checkpoint.Tables{}
	for name, table := range f.tables {
		if now.Before(table.until) {
			held[name] = true
		}
	}
	return held
}

// noteRefused records that a table refused a statement with n outcomes. It returns true if its own are to become
// leftovers, and false if fewer are to be tried.
func (f *refusals) noteRefused(name string, n int, now time.Time) (keep bool) {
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
		table.until = now.Add(backoff.Doubling{First: time.Second, Max: maxHolding}.Delay(table.inARow - 3))
	}
	return true
}

// noteWritten records that a statement wrote rows of these tables: the next one may write twice as many.
func (f *refusals) noteWritten(names ...string) {
	for _, name := range names {
		delete(f.tables, name)
	}
	if f.limit *= 2; f.limit >= recordLimit {
		f.limit = 0
	}
}
