package outbox

import (
	"context"
	"fmt"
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
// value: from the beginning), without the ids in except and without rows that somebody has locked. It finds them by the
// index on failed_at: the condition on that alone is repeated for it, with the shortest pause that any row can have.
func (r Retries) Due(ctx context.Context, conn *pgx.Conn, t Table, after Failure, except []string, limit int) ([]Failure, error) {
	args := pgx.NamedArgs{"backoff": r.Backoff, "attempts": r.Attempts, "except": except}
	behind := ""
	if after.ID != "" {
		behind = fmt.Sprintf(" and (failed_at, %s) > (@at, %s)", t.order(), t.ordered("@after"))
		args["at"], args["after"] = after.At, after.ID
	}
	rows, _ := conn.Query(ctx, fmt.Sprintf(`select %[3]s, failed_at from %[1]s e
		where failed_at <= now() - @backoff::interval and status = 'failed'%[5]s
			and retried_attempts < @attempts
			and extract(epoch from now() - failed_at) >= extract(epoch from @backoff::interval) * 2 ^ least(retried_attempts, 100)
			and %[3]s <> all (coalesce(@except::text[], '{}'))
		order by failed_at, %[4]s limit %[2]d for no key update skip locked`, t, limit, t.ID("e"), t.order(), behind), args)
	due, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Failure])
	return due, fault.Wrap(err, "look for failed rows of %s", t)
}

// Retry sets failed rows back to pending and asks the relay to publish them, at most 1000 at once. It
// returns how many: rows that have not failed, or are gone, are skipped.
func (t Table) Retry(ctx context.Context, conn *pgx.Conn, ids []string) (retried int, err error) {
	for _, part := range t.Parts(ids) {
		var n int
		if err := conn.QueryRow(ctx, `select `+part.Table.retryFunction()+`(variadic $1::text[])`, part.IDs).Scan(&n); err != nil {
			return retried, fmt.Errorf("retry failed rows of %s: %w", part.Table, err)
		}
		retried += n
	}
	return retried, nil
}

// retryFunction is the name of the function that migrate makes for it, quoted for SQL.
func (t Table) retryFunction() string { return t.own(t.ownName("outbox_retry")) }

// ownName is a function's name as migrate makes it for this table.
func (t Table) ownName(function string) string { return postgres.FunctionName(function, t.Name) }
