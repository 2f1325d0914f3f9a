package postgres

// This file lets the queries about many tables share their round trips. The code for one table stays sequential: it runs as a
// coroutine, which pauses at each query. The queries of all paused coroutines then go to Postgres in one batch.
// It prepares no statement, so it is for queries that run once. ReadTogether is for frequent ones.

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// maxBatchBytes keeps a batch within a usual TCP window. Postgres reads nothing during a slow query, and a connection that
// can't send for some seconds counts as lost.
const maxBatchBytes = 48 << 10

// errAbandoned is the result of a query that isn't sent, because the call for an earlier item has failed.
var errAbandoned = errors.New("an earlier query has failed")

// ReadEach calls read for each item. Like a loop, it returns the results in order, or the error of the first item that fails.
//
// The calls take turns, and never run at the same time. Their first queries are answered in the order of the items.
// Each must query only through its Queryer, and must not write, since it can begin before an earlier one fails.
// Parameters are sent as text, and their Go types must be known to pgx.
//
// Each query has its own transaction. So no query holds the locks of another, and if read tolerates the error of a query, the
// other items are still read. If the connection is in a transaction, all queries belong to that, and share no round trip.
func ReadEach[T, R any](ctx context.Context, conn *pgx.Conn, items []T, read func(context.Context, Queryer, T) (R, error)) ([]R, error) {
	return ReadEachWith(ctx, conn, nil, items, read)
}

// ReadEachWith is ReadEach with settings for the transaction of each query.
func ReadEachWith[T, R any](ctx context.Context, conn *pgx.Conn, settings map[string]string, items []T,
	read func(context.Context, Queryer, T) (R, error)) ([]R, error) {
	b := newBatcher(conn, settings)
	results := make([]R, len(items))
	for i, item := range items {
		b.calls = append(b.calls, &readCall{conn: conn, read: func(on Queryer) (err error) {
			results[i], err = read(ctx, on, item)
			return err
		}})
	}
	if err := b.run(ctx); err != nil {
		return nil, err
	}
	return results, nil
}

// batcher owns the connection during ReadEach.
type batcher struct {
	conn *pgx.Conn
	// calls has the calls whose results are still needed, in the order of their items.
	calls []*readCall
	// isInTransaction says that the caller has begun a transaction.
	isInTransaction bool
	// before and after are the statements around each query.
	before, after []string
}

func newBatcher(conn *pgx.Conn, settings map[string]string) *batcher {
	b := &batcher{conn: conn, isInTransaction: conn.PgConn().TxStatus() != 'I'}
	if len(settings) > 0 {
		b.before = []string{`select pg_catalog.set_config(name, value, true) from ` + listSettings(settings)}
	}
	if !b.isInTransaction {
		// BEGIN takes over the query's implicit transaction, so COMMIT ends that without a warning. A Sync would end it too, but
		// Postgres would then continue after an error, and wait for the lock of each table in turn.
		b.after = []string{"begin", "commit"}
	}
	return b
}

func (b *batcher) run(ctx context.Context) (failure error) {
	defer b.abandonFrom(0)
	for len(b.calls) > 0 {
		if err := b.exchange(ctx, b.chooseCalls()); err != nil {
			return err
		}
		if i := slices.IndexFunc(b.calls, func(c *readCall) bool { return c.err != nil }); i >= 0 {
			failure = b.calls[i].err
			b.abandonFrom(i)
			if b.conn.IsClosed() { // the earlier calls would only hide the cause
				break
			}
		}
		b.calls = slices.DeleteFunc(b.calls, func(c *readCall) bool { return c.hasReturned })
	}
	return failure
}

func (b *batcher) abandonFrom(first int) {
	for _, c := range b.calls[first:] {
		if c.stop != nil {
			c.stop()
		}
	}
	b.calls = b.calls[:first]
}

// chooseCalls starts calls until their queries fill a batch, and returns those that wait for an answer.
func (b *batcher) chooseCalls() (chosen []*readCall) {
	size := 0
	for _, c := range b.calls {
		if c.next == nil {
			c.start()
		}
		if c.err != nil {
			break
		}
		if c.hasReturned {
			continue
		}
		size += b.countBytes(c)
		if size > maxBatchBytes && len(chosen) > 0 {
			break
		}
		chosen = append(chosen, c)
		if b.isInTransaction { // a later call's error would abort it for the earlier ones
			break
		}
	}
	return chosen
}

func (b *batcher) countBytes(c *readCall) (n int) {
	const framing = 40 // of the four messages for a statement
	for _, sql := range slices.Concat(b.before, []string{c.sql}, b.after) {
		n += len(sql) + framing
	}
	for _, value := range c.parameters {
		n += len(value)
	}
	return n
}

// exchange makes one round trip. After an error, Postgres skips the rest of the batch, whose calls wait for the next one.
// It returns only errors that no call has got.
func (b *batcher) exchange(ctx context.Context, calls []*readCall) error {
	if len(calls) == 0 {
		return nil
	}
	answers := b.conn.PgConn().ExecBatch(ctx, b.encode(calls))
	isReported := b.deliver(answers, calls)
	err := answers.Close()
	if isReported {
		return nil
	}
	if !b.isInTransaction && b.conn.PgConn().TxStatus() == 'E' { // a cancel request came between BEGIN and COMMIT
		return cmp.Or(err, Each(ctx, b.conn, "rollback"))
	}
	return err
}

func (b *batcher) encode(calls []*readCall) *pgconn.Batch {
	var batch pgconn.Batch
	for _, c := range calls {
		for _, sql := range b.before {
			batch.ExecParams(sql, nil, nil, nil, nil)
		}
		batch.ExecParams(c.sql, c.parameters, nil, nil, []int16{pgx.BinaryFormatCode}) // the text of a time depends on the session
		for _, sql := range b.after {
			batch.ExecParams(sql, nil, nil, nil, nil)
		}
	}
	return &batch
}

// deliver resumes each call with its rows, up to the first error. It reports whether a call has got that error.
func (b *batcher) deliver(answers *pgconn.MultiResultReader, calls []*readCall) (isReported bool) {
	for _, c := range calls {
		if !skipAnswers(answers, len(b.before)) || !answers.NextResult() {
			c.resume(newFailedRows(cmp.Or(answers.Close(), pgx.ErrNoRows)))
			return true
		}
		answer := answers.ResultReader()
		c.resume(pgx.RowsFromResultReader(b.conn.TypeMap(), answer))
		if _, err := answer.Close(); err != nil {
			return true
		}
		if !skipAnswers(answers, len(b.after)) {
			break
		}
	}
	return false
}

// skipAnswers reports whether the next n statements have succeeded.
func skipAnswers(answers *pgconn.MultiResultReader, n int) bool {
	for range n {
		if !answers.NextResult() {
			return false
		}
		if _, err := answers.ResultReader().Close(); err != nil {
			return false
		}
	}
	return true
}

// readCall is the coroutine for one item, and its Queryer.
type readCall struct {
	conn *pgx.Conn
	read func(Queryer) error

	// next, stop and yield come from iter.Pull. They are nil until the call starts.
	next  func() (struct{}, bool)
	stop  func()
	yield func(struct{}) bool

	// sql and parameters are the query at which the call has paused.
	sql        string
	parameters [][]byte
	// rows answers that query, and is valid until the call pauses again.
	rows pgx.Rows

	hasReturned bool
	err         error
}

// start runs the call up to its first query.
func (c *readCall) start() {
	c.next, c.stop = iter.Pull(func(yield func(struct{}) bool) {
		c.yield = yield
		c.err = c.read(c)
		c.hasReturned = true
	})
	c.next()
}

// resume runs the call up to its next query.
func (c *readCall) resume(rows pgx.Rows) {
	c.rows = rows
	c.next()
}

// Query uses the context of ReadEach. It ignores a pgx.QueryExecMode, since it prepares no statement.
func (c *readCall) Query(_ context.Context, sql string, args ...any) (pgx.Rows, error) {
	if len(args) > 0 {
		if _, isMode := args[0].(pgx.QueryExecMode); isMode {
			args = args[1:]
		}
	}
	var builder pgx.ExtendedQueryBuilder
	if err := builder.Build(c.conn.TypeMap(), nil, args); err != nil {
		return newFailedRows(err), err
	}
	c.sql = sql
	c.parameters = builder.ParamValues
	if !c.yield(struct{}{}) {
		return newFailedRows(errAbandoned), errAbandoned
	}
	return c.rows, c.rows.Err()
}

func (c *readCall) QueryRow(ctx context.Context, sql string, args ...any) pgx.Row {
	rows, _ := c.Query(ctx, sql, args...)
	return firstRow{rows}
}

type firstRow struct{ rows pgx.Rows }

func (r firstRow) Scan(dest ...any) error {
	_, err := pgx.CollectOneRow(r.rows, func(row pgx.CollectableRow) (struct{}, error) { return struct{}{}, row.Scan(dest...) })
	return err
}

// failedRows is the result of a query that has failed before its first row.
type failedRows struct {
	pgx.Rows
	err error
}

func newFailedRows(err error) pgx.Rows {
	closed := pgx.RowsFromResultReader(nil, nil)
	closed.Close()
	return failedRows{Rows: closed, err: err}
}

func (r failedRows) Err() error { return r.err }
