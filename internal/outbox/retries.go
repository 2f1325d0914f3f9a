package outbox

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Retries says which failed rows are retried automatically: those with fewer than Attempts retries, each
// after twice the pause of the one before.
type Retries struct {
	Attempts int           // 0: none is retried
	Backoff  time.Duration // from the first failure to the first retry
}

// Failure is a failed row, and its place in the order by failed_at and id.
type Failure struct {
	ID string
	At time.Time // failed_at
}

// Due lists the failures whose time has come, at most limit, oldest first, behind the place after (zero
// value: from the beginning), without followers. It finds them by the index on failed_at:
// the condition on that alone is repeated for it, with the shortest pause that any row can have.
func (r Retries) Due(ctx context.Context, conn *pgx.Conn, t Table, after Failure, limit int) ([]Failure, error) {
	args := pgx.NamedArgs{"backoff": r.Backoff, "attempts": r.Attempts}
	behind := ""
	if after.ID != "" {
		behind = fmt.Sprintf(" and (f.failed_at, %s) > (@at, %s)", t.order(), t.ordered("@after"))
		args["at"], args["after"] = after.At, after.ID
	}
	m := t.Mapping()
	rows, _ := conn.Query(ctx, fmt.Sprintf(`select f.id, f.failed_at from %s
		where f.failed_at <= now() - @backoff::interval and %s = 'failed' and not %s%s
			and f.retried_attempts < @attempts
			and extract(epoch from now() - f.failed_at) >= extract(epoch from @backoff::interval) * 2 ^ least(f.retried_attempts, 100)
		order by f.failed_at, %s limit %d`, m.WithFailures(), m.State(), m.IsFollower(), behind, t.order(), limit), args)
	due, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Failure])
	return due, fault.Wrap(err, "look for parked rows of %s", t)
}

// SelectUnlocked returns the ids of those failures whose rows nobody has locked. The failures must be in the order of Due, and not empty.
func (t Table) SelectUnlocked(ctx context.Context, conn *pgx.Conn, failures []Failure) ([]string, error) {
	var ids []string
	for _, failure := range failures {
		ids = append(ids, failure.ID)
	}
	m := t.Mapping()
	rows, _ := conn.Query(ctx, fmt.Sprintf(`select f.id from %s where f.failed_at between $1 and $2 and %s = 'failed' and f.id = any ($3::text[])
		order by f.failed_at, %s%s`, m.WithFailures(), m.State(), t.order(), m.Lock("pending", "skip locked")),
		failures[0].At, failures[len(failures)-1].At, ids)
	unlocked, err := pgx.CollectRows(rows, pgx.RowTo[string])
	return unlocked, fault.Wrap(err, "look for parked rows of %s", t)
}

// Retry sets failed rows back to pending and asks the relay to publish them, at most 1000 at once. It
// returns how many: rows that have not failed, or are gone, are skipped.
func (t Table) Retry(ctx context.Context, conn *pgx.Conn, ids []string) (retried int, err error) {
	for _, part := range t.Parts(ids) {
		n, err := part.Table.retryRows(ctx, conn, part.IDs)
		retried += n
		if err != nil {
			return retried, fmt.Errorf("retry parked rows of %s: %w", part.Table, err)
		}
	}
	return retried, nil
}

// requestRows is how many rows one request may name.
const requestRows = 1000

// retryRows is Retry for one table and its own ids.
func (t Table) retryRows(ctx context.Context, conn *pgx.Conn, ids []string) (retried int, err error) {
	if !t.Columns.AsIs {
		return postgres.Value[int](ctx, conn, `select `+t.retryFunction()+`(variadic $1::text[])`, ids)
	}
	m := t.Mapping()
	for some := range slices.Chunk(ids, requestRows) {
		var n int
		if err := conn.QueryRow(ctx, m.Retry(t.own("outbox_relay_ask")), m.Argument(some...)).Scan(&n, nil); err != nil {
			return retried, err
		}
		retried += n
	}
	return retried, nil
}

// retryFunction is the name of the function that migrate makes for it, quoted for SQL.
func (t Table) retryFunction() string { return t.own(t.ownName("outbox_retry")) }

// ownName is a function's name as migrate makes it for this table.
func (t Table) ownName(function string) string { return postgres.FunctionName(function, t.Name) }
