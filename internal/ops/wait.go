package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

// Wait returns nil once every event that was committed before is published or parked, and its row says so: also those without a
// row, which no query finds. It returns an error if the relay has passed events without either.
func (a Admin) Wait(ctx context.Context) error {
	a.onlyReads = true
	a.lockLimit = postgres.NoLockLimit
	w := waiter{admin: a, told: time.Now(), printed: map[string]bool{}}
	ctx = wait.WithObserver(ctx, w.newLockReporter(ctx))
	err := a.use(ctx, nil, func(conn *pgx.Conn) error {
		w.admin = a // a.use has filled in a.Table
		w.conn = conn
		w.relay = inspect.WatchRelay(conn, a.Table)
		// Deferred events get their place in WAL first, so that they are before the mark.
		steps := []func(context.Context) error{w.listPending, w.awaitDeferred, w.awaitMark, w.listUnswept, w.awaitPending, w.awaitFollowers, w.printVerdict}
		for _, step := range steps {
			if err := w.runStep(ctx, step); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil && ctx.Err() != nil {
		return fmt.Errorf("stopped: %w", errNotAllPublished)
	}
	return err
}

var errNotAllPublished = errors.New("not every event committed before this command is known to be published")

// waiter is the state of one Wait.
type waiter struct {
	admin   Admin
	conn    *pgx.Conn
	relay   *inspect.RelayWatch
	told    time.Time       // when it last printed why it waits
	printed map[string]bool // the reasons for that, without their figures
	pending []pendingRows   // rows that were pending at the start, and were not seen with an outcome since
}

// runStep repeats a step until it gets its locks.
func (w *waiter) runStep(ctx context.Context, step func(context.Context) error) error {
	listed := w.pending
	return w.admin.retryLocked(ctx, func() error {
		w.pending = listed
		return step(ctx)
	})
}

// newLockReporter returns an observer of failed attempts, which now and then prints the locks that the command itself waits for.
func (w *waiter) newLockReporter(ctx context.Context) func(error) {
	searched := time.Now()
	return func(failure error) {
		if postgres.IsLockConflict(failure) && time.Since(searched) >= tellPause {
			searched = time.Now()
			w.tellOnce(describeLockWait(w.admin.findLocks(ctx)))
		}
	}
}

// poll waits for the relay until check is done. A check that reads the tables is repeated less and less often. Now and then poll
// prints why it waits: the relay's state, and the problems that hold events up.
func (w *waiter) poll(ctx context.Context, readsTables bool, check func() (done bool, err error)) error {
	began, next := time.Now(), time.Time{}
	return w.relay.Await(ctx, func() (bool, error) {
		if !readsTables || !time.Now().Before(next) {
			if done, err := check(); done || err != nil {
				return done, err
			}
			next = time.Now().Add(min(time.Since(began), tablesPause))
		}
		if time.Since(w.told) < tellPause {
			return false, nil
		}
		w.told = time.Now()
		return false, w.tellWhy(ctx)
	})
}

func (w *waiter) awaitDeferred(ctx context.Context) error {
	return w.poll(ctx, true, func() (bool, error) {
		found, err := checks.FindDeferred(ctx, w.conn, w.admin.Table)
		return len(found) == 0, err
	})
}

// figures matches the parts of a reason that change while its cause lasts.
var figures = regexp.MustCompile(`\b[0-9][0-9.,hms]*`)

// tellOnce prints a reason unless it has been printed with other figures.
func (w *waiter) tellOnce(reason string) {
	if key := figures.ReplaceAllString(reason, ""); reason != "" && !w.printed[key] {
		w.printed[key] = true
		printAdvice(w.admin.Err, "%s", reason)
	}
}

// tellWhy prints the problems that the command may be waiting for. It fails if a table with rows isn't published.
func (w *waiter) tellWhy(ctx context.Context) error {
	f := w.admin.newFacts(w.conn)
	defer f.Close()
	found := checks.Run(ctx, f, checks.ForWaiting(ctx, f)).ListProblems()
	if i := slices.IndexFunc(found, func(p problem.Problem) bool { return p.Kind == problem.TableUnpublished }); i >= 0 {
		if hasRows, err := w.hasUnpublishedRows(ctx); hasRows || err != nil { // without its first table, no relay reads the mark
			return cmp.Or(err, w.fail(found[i:i+1]))
		}
	}
	for _, p := range found {
		if p.Kind.HoldsEvents() || p.Kind.Effect == problem.DelaysTable || p.Kind == problem.RowsLocked || p.Kind == problem.TableLocked {
			w.tellOnce("waiting: " + p.Fault().Error())
		}
	}
	if slices.ContainsFunc(found, func(p problem.Problem) bool { return fault.IsAwaitPause(p.Remedy) }) {
		// The relay pauses on purpose, so this time doesn't count as a standstill.
		w.relay.Moved = time.Now()
	}
	w.tellOnce(w.admin.explainWaiting(w.relay))
	return nil
}

// hasUnpublishedRows reports whether a table that isn't in the publication has rows. An empty one has no event that could wait.
func (w *waiter) hasUnpublishedRows(ctx context.Context) (bool, error) {
	unpublished, err := tableset.Unpublished(ctx, w.conn, w.admin.Table)
	return slices.ContainsFunc(unpublished, func(name string) bool {
		var hasRows bool
		err := w.admin.retryLocked(ctx, func() error { return w.conn.QueryRow(ctx, `select exists (select from `+name+`)`).Scan(&hasRows) })
		return hasRows || err != nil // it has no grants yet
	}), err
}

// findFailures returns the problems with which the command fails.
func (w *waiter) findFailures(ctx context.Context, f *facts.Set) ([]problem.Problem, error) {
	hasUnpublishedRows, err := w.hasUnpublishedRows(ctx)
	if err != nil {
		return nil, err
	}
	found := checks.Run(ctx, f, checks.ForWait(f.Settings)).ListProblems()
	return slices.DeleteFunc(found, func(p problem.Problem) bool { return p.Kind == problem.TableUnpublished && !hasUnpublishedRows }), nil
}

// awaitMark writes a mark, and waits until the relay has confirmed it. It also waits for the outcomes that aren't in their rows yet,
// unless Postgres has refused them since the mark.
func (w *waiter) awaitMark(ctx context.Context) error {
	marked, table := w.relay.Progress.At, w.admin.Table
	mark, err := w.relay.Mark(ctx)
	if err != nil {
		return err
	}
	return w.poll(ctx, false, func() (bool, error) {
		if isConfirmed := w.relay.HasConfirmed(mark); !isConfirmed || w.relay.Progress.Waiting == 0 {
			return isConfirmed, nil
		}
		return postgres.Value[bool](ctx, w.conn, `select not exists (select from `+table.Kept("outbox_relay_leftovers")+`
			where slot = $1 and waiting and (refused_at >= $2) is not true)`, table.Slot, marked)
	})
}

// fail prints the problems, and returns the command's error.
func (w *waiter) fail(found []problem.Problem) error {
	for _, p := range found {
		printAdvice(w.admin.Err, "%s", p.Fault())
	}
	return errNotAllPublished
}

// printVerdict prints the events that the relay has passed, or that there are none.
func (w *waiter) printVerdict(ctx context.Context) error {
	a := w.admin
	f := a.newFacts(w.conn)
	defer f.Close()
	found, err := w.findFailures(ctx, f)
	if err != nil {
		return err
	}
	// The relay may be behind with rows that were committed since. The earlier ones were awaited.
	found = slices.DeleteFunc(found, func(p problem.Problem) bool { return p.Subject == problem.RowsPassed.Name })
	if len(found) > 0 {
		return w.fail(found)
	}
	for _, gap := range checks.Run(ctx, f, checks.ForGaps).ListProblems() {
		if gap.Kind.Effect != problem.Notice {
			printLine(a.Out, "A known gap is left out: %s.", gap.What)
		}
	}
	a.printParkedRows(ctx, f)
	if kept := w.relay.Progress.Kept; kept > 0 {
		printLine(a.Out, "Parked events without a row, in outbox_relay_leftovers: %d.", kept)
	}
	if a.leavesRowsOut() {
		printLine(a.Out, "OUTBOX_BACKFILL is false: rows that the slot doesn't deliver are left out.")
	}
	if a.Table.Columns.DueAt != "" {
		printLine(a.Out, "Rows that are not due yet are left out.")
	}
	if unread := provenance.WarnOfUnreadOutbox(ctx, w.conn, a.Table); unread != nil {
		printLine(a.Out, "Every event in %s that was committed before this command is published or parked.", a.Table)
		printAdvice(a.Out, "But %s.", unread)
		return nil
	}
	printLine(a.Out, "Every event committed before this command is published or parked.")
	return nil
}

// Pauses of a command that follows the relay.
const (
	tablesPause = 500 * time.Millisecond // between two looks at all tables
	tellPause   = 3 * time.Second        // between two lines of progress, where there is no bar
	stallTime   = 10 * time.Second       // without an advance, until the progress says that something is wrong
)

// explainWaiting says why the relay does not advance; empty: it does.
func (a Admin) explainWaiting(relay *inspect.RelayWatch) string {
	switch c, stalled := relay.Progress.Checkpoint, time.Since(relay.Moved); {
	case relay.Slot == nil:
		return "waiting: slot " + a.Table.Slot + " does not exist: start the relay"
	case !relay.IsRunning():
		return "waiting: no relay reads from slot " + a.Table.Slot + ": start it, or see its log if it has stopped"
	case c != nil && c.Phase == record.Backfilling:
		return "waiting: the relay first publishes the rows that are older than its slot"
	case len(relay.Locks) > 0:
		return describeLockWait(relay.Locks)
	case stalled > stallTime:
		return "waiting: the relay has got nowhere for " + figure.Span(stalled) + ": see its log"
	}
	return ""
}

func describeLockWait(locks []inspect.Lock) string {
	return "waiting: " + inspect.DescribeLocks(locks) + ": " + problem.TableLocked.Remedy
}
