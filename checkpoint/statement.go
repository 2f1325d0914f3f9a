package checkpoint

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// statement builds one SQL statement from common table expressions. The first is named "advanced", and returns the checkpoint's
// row only if this relay still owns it.
type statement struct {
	store *Store
	// text is the WITH clause.
	text string
	// results lists the additional columns of the final SELECT, each preceded by a comma.
	results string
	// args holds the values of the named SQL arguments that the text and results fields use.
	args pgx.NamedArgs
	// dest holds a scan target for each column in the results field.
	dest []any
	// rows is the name of the outbox table that the statement writes to, for use in a TableError. It is empty if the relay has
	// only one table.
	rows string

	// recorded counts the statement's results, such as the rows that it marked as published. It is valid after the statement has run.
	recorded Recorded
	// markedByOthers counts the rows that another program had already marked as published.
	markedByOthers int
	// changed lists the ids of rows that were changed after their events were sent.
	changed []string
	// xid is the statement's transaction id, or 0 if askForXID didn't request it.
	xid uint32
}

// begin returns a statement that starts with the given WITH clause, which must define the CTE "advanced". It adds the arguments
// @slot and @epoch.
func (s *Store) begin(text string, args pgx.NamedArgs) *statement {
	args["slot"] = s.table.Slot
	args["epoch"] = s.epoch
	return &statement{store: s, text: s.sql(text), args: args}
}

// run runs the statement, and returns the ctid of the checkpoint's row. An empty ctid means that the checkpoint's row didn't
// meet the statement's conditions, and nothing was written.
func (q *statement) run(ctx context.Context) (version string, err error) {
	return q.read(q.store.conn.QueryRow(ctx, q.sql(), q.args))
}

// read scans the statement's result row. If the relay has several tables, an error names the table.
func (q *statement) read(row pgx.Row) (version string, err error) {
	err = row.Scan(append([]any{&version}, q.dest...)...)
	if err != nil && q.rows != "" {
		err = &TableError{q.rows, err}
	}
	return version, err
}

// fewOutcomes is the largest number of events for which the relay asks Postgres to use a generic plan. Such a plan assumes that
// each array argument has ten elements, so it is a poor fit for many events.
const fewOutcomes = 100

// beginBatch returns a pgx.Batch for recording the given number of events.
//
// With OUTBOX_FOLLOW=rows, the relay runs many small statements, and Postgres would spend half of its time planning them. So a
// small batch asks for cached generic plans. Tables that are partitioned by time are an exception: they need custom plans to
// skip irrelevant partitions.
func (s *Store) beginBatch(outcomes int) *pgx.Batch {
	batch := &pgx.Batch{}
	if s.table.Columns.FollowsRows && outcomes <= fewOutcomes && !slices.ContainsFunc(s.table.All(), func(t outbox.Table) bool { return t.ByTime }) {
		s.plans.QueueDiscard(batch, time.Now())
		batch.Queue(postgres.UseGenericPlans)
	}
	return batch
}

// runAll adds the statements to the batch, and runs the batch in one round trip and one implicit transaction. It returns the
// first statement's result: the ctid of the checkpoint's row.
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

// attribute finds out which outbox table made a batch fail, and wraps err in a TableError with that table's name.
//
// pgx prepares all statements of a batch before it runs any, and an error from that step doesn't name the statement. So the
// statements are prepared again here, one by one, until one fails.
func (s *Store) attribute(ctx context.Context, all []*statement, err error) error {
	var pgErr *pgconn.PgError
	var known *TableError
	switch {
	case !errors.As(err, &pgErr), errors.As(err, &known), all[0].rows == "":
		return err
	case len(all) == 1:
		// The batch wrote to only one outbox table, so blame that table, even if it was the commit that failed.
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

// runClaimed runs a statement that doesn't move the checkpoint. It returns ErrSuperseded if another relay now owns the checkpoint.
func (q *statement) runClaimed(ctx context.Context) error {
	q.store.notReplicated = false
	version, err := q.run(ctx)
	if err == nil && version == "" {
		err = ErrSuperseded
	}
	return q.store.explain("use", q.store.durable(err))
}
