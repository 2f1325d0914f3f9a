package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/outbox"
)

// RetryRows sets these failed rows back to pending and asks the relay to publish them. It names those that
// it leaves alone, with the reason. It is an error if no row is retried.
func (a Admin) RetryRows(ctx context.Context, ids []string) error {
	a.changesEvents = true
	return a.use(ctx, nil, func(conn *pgx.Conn) error {
		ids, err := a.resolveIDs(ctx, conn, ids...)
		if err != nil {
			return err
		}
		// The states from before the retry explain which rows it skipped: afterwards all would read
		// pending.
		before, err := a.readRowStates(ctx, conn, ids)
		if err != nil {
			return err
		}
		n, err := a.retryListed(ctx, conn, ids)
		if err != nil {
			return err
		}
		for _, id := range ids {
			switch row, there := before[id]; {
			case !there:
				printLine(a.Err, "%s: there is no such row", id)
			case row.Status != "failed":
				printLine(a.Err, "%s is %s, not parked", id, quote.Cut(row.Status))
			case row.IsFollower:
				a.explainFollower(id)
			}
		}
		if n == 0 {
			return errors.New("no row was retried: none of them is parked")
		}
		a.tellRetried(n)
		return nil
	})
}

// explainFollower says why a retry of a follower alone doesn't publish it.
func (a Admin) explainFollower(id string) {
	printAdvice(a.Err, "%s is behind a parked event, and is published only once that one is retried or deleted: `outbox-relay show %s` names it",
		quote.Shell(id), quote.Operand(a.Table.Naming.Name(id)))
}

// RetryEvery does so for all rows that the relay has parked. That there are none is no error.
func (a Admin) RetryEvery(ctx context.Context) error {
	a.changesEvents = true
	return a.use(ctx, nil, func(conn *pgx.Conn) error {
		n, err := a.retryAll(ctx, conn)
		if err == nil {
			a.tellRetried(n)
		}
		return err
	})
}

// readRowStates is outbox.Table.RowStates, and waits for a locked table.
func (a Admin) readRowStates(ctx context.Context, conn *pgx.Conn, ids []string) (states map[string]outbox.RowState, err error) {
	err = a.retryLocked(ctx, func() (err error) {
		states, err = a.Table.RowStates(ctx, conn, ids)
		return err
	})
	return states, err
}

// retryListed is outbox.Table.Retry. It waits for each table by itself, so that the others' rows are retried only once.
func (a Admin) retryListed(ctx context.Context, conn *pgx.Conn, ids []string) (retried int64, err error) {
	for _, part := range a.Table.Parts(ids) {
		err := a.retryLocked(ctx, func() error {
			n, err := part.Table.Retry(ctx, conn, part.IDs)
			retried += int64(n)
			return err
		})
		if err != nil {
			return retried, addRetriedRows(err, retried)
		}
	}
	return retried, nil
}

// retryAll is retryListed for all parked rows.
func (a Admin) retryAll(ctx context.Context, conn *pgx.Conn) (retried int64, err error) {
	for _, table := range a.Table.All() {
		err := a.retryLocked(ctx, func() error {
			n, err := table.RetryAll(ctx, conn)
			retried += n
			return err
		})
		if err != nil {
			return retried, addRetriedRows(err, retried)
		}
	}
	return retried, nil
}

// addRetriedRows says how far a retry has come before its error. The statement that has failed may have committed, too.
func addRetriedRows(err error, retried int64) error {
	if retried == 0 {
		return err
	}
	return fmt.Errorf("at least %s pending again, and the others may still be parked: %w", figure.RowsAre(retried), err)
}

func (a Admin) tellRetried(n int64) {
	printLine(a.Out, "%s pending again", figure.RowsAre(n))
}

// Park records that an event that has not been published has failed. It is for a relay that halted before
// this event (OUTBOX_ON_REJECT=halt), which skips it at the next start. gone allows an id that has no
// row: the outcome is then kept in the leftovers.
func (a Admin) Park(ctx context.Context, id, reason string, gone bool) error {
	text := fault.ParkedByHand.Reason(reason)
	a.changesEvents = true
	return a.useAndRetry(ctx, nil, func(conn *pgx.Conn) error {
		if !gone { // otherwise another reading of the id could name the wrong row
			ids, err := a.resolveIDs(ctx, conn, id)
			if err != nil {
				return err
			}
			id = ids[0]
		}
		done, status, err := checkpoint.NewStore(conn, a.Table).Park(ctx, id, text, gone)
		switch {
		case err != nil:
			return err
		case done == checkpoint.NoRow:
			return fmt.Errorf("there is no row %s: correct the id; if a relay halted before an event whose row was deleted, pass --gone", quote.Line(id))
		case done == checkpoint.NotPending && status == "failed":
			return fmt.Errorf("%s is parked already: only a pending event can be parked", quote.Line(id))
		case done == checkpoint.NotPending:
			return fmt.Errorf("%s is %s already: only a pending event can be parked", quote.Line(id), quote.Line(quote.Cut(status)))
		case done == checkpoint.ParkedGone:
			printLine(a.Out, "%s has no row: the event is recorded as parked for slot %s", id, a.Table.Slot)
		default:
			printLine(a.Out, "%s is now parked: %s", id, text)
		}
		if a.Table.Mode == outbox.Keep {
			fmt.Fprintln(a.Err, "With OUTBOX_AFTER_PUBLISH=keep a row reads pending whether it is published or not: make sure that this one was not.")
		}
		printLine(a.Out, "If the event waits for its stream, the relay passes it once no earlier event waits.")
		next := "restart the relay"
		if a.StayUp {
			next = "wait for its next attempt"
		}
		printLine(a.Out, "If a relay halted before this event, %s: it skips the event. Parking doesn't stop an event that can be published.", next)
		return nil
	})
}

// unique returns the ids without repetitions, in the order of their first occurrence.
func unique(ids []string) []string {
	seen := map[string]bool{}
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool {
		again := seen[id]
		seen[id] = true
		return again
	})
}

const parkedUncounted = "The parked rows were not counted: %s."

// printParkedRows reports the parked rows, if there are any.
func (a Admin) printParkedRows(ctx context.Context, f *facts.Set) {
	switch parked, err := f.Parked(ctx); {
	case err != nil:
		printLine(a.Out, parkedUncounted, err)
	case parked.Count > 0:
		printLine(a.Out, "Not published: %s%s.", checks.DescribeParked(parked), checks.DescribeFollowers(parked))
		printAdvice(a.Out, "`outbox-relay status` shows the reason and the remedy.")
		// Only a table that the application has created can have a poller. Going back to that would leave the parked rows behind.
		if a.Table.Columns.AsIs || a.Table.Columns.Names != nil {
			printAdvice(a.Out, "If you go back to a poller, stop the relay, delete any parked rows that must never be sent, "+
				"and run `outbox-relay retry --all` as the table's owner.")
		}
	}
}
