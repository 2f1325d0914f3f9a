package workload

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/postgres"
)

// client is one connection of the application.
type client struct {
	conn   *pgx.Conn
	name   string
	random *rand.Rand
	// hasPartitions says that the outbox is that of PartitionOutbox.
	hasPartitions bool
	// clock is the logical clock that all clients share.
	clock *atomic.Int64
	// names counts the calls of newName.
	names   int
	commits []commit
}

// step is a part of a transaction. It returns the payloads of the events that it leaves behind. Steps are drawn before they run,
// so an answer of the server changes no later draw.
type step func(context.Context) (payloads []string, err error)

// maxDepth limits how deeply savepoints are nested.
const maxDepth = 3

func (c *client) runTransaction(ctx context.Context) error {
	body := c.drawSteps(0)
	isPrepared := c.oneIn(5)
	isCommitted := !c.oneIn(4)
	gid := quote.Literal(c.newName())

	if err := postgres.Each(ctx, c.conn, `begin isolation level read committed`, `set local lock_timeout = '50ms'`); err != nil {
		return err
	}
	payloads, err := body(ctx)
	ending := ""
	if err == nil && isPrepared {
		err = postgres.Each(ctx, c.conn, `prepare transaction `+gid)
		ending = " prepared " + gid
	}
	// Postgres refuses to prepare a transaction that has used a temporary table.
	isRefused := ending != "" && postgres.HasCode(err, pgerrcode.FeatureNotSupported)
	switch {
	case isRefused || isLockFailure(err):
		return postgres.Each(ctx, c.conn, `rollback`)
	case err != nil:
		return err
	case !isCommitted:
		return postgres.Each(ctx, c.conn, `rollback`+ending)
	}
	sent := c.clock.Add(1)
	err = postgres.Each(ctx, c.conn, `commit`+ending)
	if err == nil && len(payloads) > 0 {
		c.commits = append(c.commits, commit{payloads: payloads, sent: sent, answered: c.clock.Add(1)})
	}
	return err
}

// isLockFailure reports whether a statement gave up waiting for a lock. If the timeout fires just as the lock is granted,
// Postgres can report it as a cancellation.
func isLockFailure(err error) bool {
	return postgres.IsLockConflict(err) || postgres.HasCode(err, pgerrcode.QueryCanceled)
}

// drawSteps returns a sequence of statements and savepoints.
func (c *client) drawSteps(depth int) step {
	var steps []step
	for range 1 + c.random.IntN(4) {
		if depth < maxDepth && c.oneIn(4) {
			steps = append(steps, c.drawSavepoint(depth+1))
		} else {
			steps = append(steps, c.drawStatement())
		}
	}
	return inSequence(steps...)
}

// drawSavepoint returns a subtransaction that is released, rolled back, or left open.
func (c *client) drawSavepoint(depth int) step {
	name := c.newName()
	body := inSequence(c.statement(`savepoint `+name), c.drawSteps(depth))
	switch c.random.IntN(3) {
	case 0:
		return body
	case 1:
		return inSequence(body, c.statement(`release `+name))
	}
	rolledBack := inSequence(body, c.statement(`rollback to `+name))
	return func(ctx context.Context) ([]string, error) {
		_, err := rolledBack(ctx)
		return nil, err
	}
}

func inSequence(steps ...step) step {
	return func(ctx context.Context) (all []string, _ error) {
		for _, next := range steps {
			payloads, err := next(ctx)
			if err != nil {
				return nil, err
			}
			all = append(all, payloads...)
		}
		return all, nil
	}
}

func (c *client) oneIn(n int) bool { return c.random.IntN(n) == 0 }

// newName returns an identifier that no client has used before.
func (c *client) newName() string {
	c.names++
	return fmt.Sprintf("%s_%d", c.name, c.names)
}
