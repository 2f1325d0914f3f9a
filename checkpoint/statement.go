package checkpoint

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// statement is a statement that is put together. It begins with the expression "advanced".
type statement struct {
	store   *Store
	text    string        // of WITH
	results string        // of SELECT, each behind a comma
	args    pgx.NamedArgs // of both
	dest    []any         // where the results go
	rows    string        // the table whose rows it writes, if the relay has several: see TableError

	recorded       Recorded // what it did with outcomes, once it has run
	markedByOthers int      // see Store.TakeMarkedByOthers
	changed        []string // see Store.TakeChanged
	xid            uint32   // see Store.HasWritten; 0: it wasn't asked for
}

// begin starts a statement with the expression "advanced", under our epoch.
func (s *Store) begin(text string, args pgx.NamedArgs) *statement {
	args["slot"] = s.table.Slot
	args["epoch"] = s.epoch
	return &statement{store: s, text: s.sql(text), args: args}
}

// run runs the statement, and returns the version of the checkpoint's row; empty: "advanced" had no row, so
// nothing was done.
func (q *statement) run(ctx context.Context) (version string, err error) {
	return q.read(q.store.conn.QueryRow(ctx, q.sql(), q.args))
}

// read takes the results from their row.
func (q *statement) read(row pgx.Row) (version string, err error) {
	err = row.Scan(append([]any{&version}, q.dest...)...)
	if err != nil && q.rows != "" {
		err = &TableError{q.rows, err}
	}
	return version, err
}

// fewOutcomes is how many outcomes a generic plan may write. It expects ten.
const fewOutcomes = 100

// beginBatch returns the batch for an advance with so many outcomes. A relay that follows rows writes a few at a time, so that
// planning would be half of the work: it uses generic plans. With partitions by time, only a plan for the ids leaves the others out.
func (s *Store) beginBatch(outcomes int) *pgx.Batch {
	batch := &pgx.Batch{}
	if s.table.Columns.FollowsRows && outcomes <= fewOutcomes && !slices.ContainsFunc(s.table.All(), func(t outbox.Table) bool { return t.ByTime }) {
		s.plans.QueueDiscard(batch, time.Now())
		batch.Queue(postgres.UseGenericPlans)
	}
	return batch
}

// runAll adds the statements to the batch, and runs that in one transaction, which Postgres begins with its first statement and
// commits after the last: all are sent together. It returns the version of the first that it adds.
func (s *Store) runAll(ctx context.Context, batch *pgx.Batch, all []*statement) (version string, err error) {
	if len(all) == 1 && batch.Len() == 0 {
		return all[0].run(ctx)
	}
	for i, q := range all {
		batch.Queue(q.sql(), q.args).QueryRow(func(row pgx.Row) error {
			of, err := q.read(row)
			if i == 0 {
				version = of
			}
			return err
		})
	}
	if err := s.conn.SendBatch(ctx, batch).Close(); err != nil {
		return "", s.attribute(ctx, all, err)
	}
	return version, nil
}

// attribute adds the table to an error with which Postgres refused to prepare one of the statements. All are prepared before any
// runs, so the error doesn't say which one it was.
func (s *Store) attribute(ctx context.Context, all []*statement, err error) error {
	var pgErr *pgconn.PgError
	var known *TableError
	switch {
	case !errors.As(err, &pgErr), errors.As(err, &known), all[0].rows == "":
		return err
	case len(all) == 1: // a commit can fail, too
		return &TableError{all[0].rows, err}
	}
	for _, q := range all {
		sql, _, rewriting := q.args.RewriteQuery(ctx, s.conn, q.sql(), nil)
		if rewriting != nil {
			return err
		}
		if _, refused := s.conn.PgConn().Prepare(ctx, "", sql, nil); refused != nil {
			return &TableError{q.rows, err}
		}
	}
	return err
}

func (q *statement) sql() string {
	return q.text + `
	select coalesce((select ctid::text from advanced), '')` + q.results
}

// runClaimed runs a statement that doesn't move the checkpoint. If another relay has claimed it, the error
// is ErrSuperseded.
func (q *statement) runClaimed(ctx context.Context) error {
	q.store.notReplicated = false
	version, err := q.run(ctx)
	if err == nil && version == "" {
		err = ErrSuperseded
	}
	return q.store.explain("use", q.store.durable(err))
}
