package checks

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

// standbyWaitLimit is how long a commit of the relay may wait for the synchronous standbys before that is a problem.
const standbyWaitLimit = 10 * time.Second

// judgeStandbyWait reports a commit of the relay that waits for a synchronous standby. The relay can't always record that itself,
// since the waiting commit may hold the checkpoint's row.
func judgeStandbyWait(ctx context.Context, f *facts.Set) (Result, error) {
	reported, _ := f.Report(ctx) // another check reports a failure
	names, err := f.StandbyNames(ctx)
	if err != nil || names == "" || problem.HasKind(reported.Problems, problem.Invisible) {
		return report(), err
	}
	var waited time.Duration
	err = f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		waited, err = postgres.MeasureStandbyWait(ctx, conn)
		return err
	})
	if err != nil || waited < standbyWaitLimit {
		return report(), err
	}
	return report(&fault.Error{What: "all events wait: for " + figure.Span(waited) + ", no synchronous standby has acknowledged a commit of the relay"}), nil
}
