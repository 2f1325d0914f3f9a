package ops

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/dustin/go-humanize"

	"outbox-relay/internal/base/progress"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// Replay says which rows are to be published again, and how the command behaves. The rows must still be in
// the table.
type Replay struct {
	// To is set to the present time where it is empty and no ids are given, so that rows inserted meanwhile don't prolong the
	// replay.
	outbox.Selection
	All bool // every row is meant: without it, a selection that excludes nothing is taken for a mistake
	// Run names the replay; empty: a name is made. It is a part of the messages' ids (<id>:<run>), so rows
	// that are asked for again under the same name get the same ids.
	Run    string
	Of     string // whose rows are meant, where the relay has several tables; empty: the first one's
	DryRun bool   // only print what is chosen
	Force  bool   // it may push unread messages out of the stream
	Yes    bool   // do not ask before publishing
}

// replayRows is how many rows one request names. A relay takes no more.
const replayRows = 1000

// sortedRows is how many ids a replay reads at once if each reading sorts the table.
const sortedRows = 500 * replayRows

// runName matches names that can be a part of a header and of a message's id, and need no quotes in a
// shell.
var runName = regexp.MustCompile(`^[A-Za-z0-9._-]{1,64}$`)

// check refuses choices that contradict each other, and a replay of everything that was not asked for by
// --all.
func (r *Replay) check() error {
	narrowed := !r.From.IsZero() || !r.To.IsZero() || r.AggregateType != "" || r.EventType != "" || len(r.IDs) > 0
	switch {
	case !narrowed && !r.All:
		return fmt.Errorf("%w: replay needs --from, --to, --aggregate-type, --event-type or --id; to publish every row of the table again, pass --all", ErrUsage)
	case narrowed && r.All:
		return fmt.Errorf("%w: --all publishes every row: leave out --all or the other filters (--after only continues a run)", ErrUsage)
	case !r.From.IsZero() && !r.To.IsZero() && !r.From.Before(r.To):
		return fmt.Errorf("%w: --from is not before --to", ErrUsage)
	case r.Run != "" && !runName.MatchString(r.Run):
		return fmt.Errorf("%w: --run %q: use 1 to 64 letters, digits, dots, hyphens and underscores", ErrUsage, r.Run)
	}
	return nil
}

// checkColumns refuses filters for which the table has no column.
func (r *Replay) checkColumns(m mapping.Table) error {
	for usual, used := range map[string]bool{"created_at": !r.From.IsZero() || !r.To.IsZero(), "aggregate_type": r.AggregateType != "", "event_type": r.EventType != ""} {
		if used && !m.Has(usual) {
			return fmt.Errorf("%w: a filter needs OUTBOX_COLUMN_%s, which is not set: choose the rows in another way, such as with --id or --all", ErrUsage, strings.ToUpper(usual))
		}
	}
	return nil
}

// newRun names a run by its time. The random end keeps two runs of the same second apart.
func newRun(now time.Time) string {
	return "replay-" + now.UTC().Format("20060102T150405Z") + "-" + strings.ToLower(rand.Text()[:4])
}

// Replay prints what is chosen, asks for confirmation, and then asks the relay for the rows, 1000 at a
// time, by their order column or their ids. It sends a request only once the one before the last is done, so that a
// replay that is stopped leaves little behind. When ctx ends, it returns an error with the command that
// continues the run.
func (a Admin) Replay(ctx context.Context, r Replay) error {
	if err := r.check(); err != nil {
		return err
	}
	a.changesEvents = true
	return a.use(ctx, nil, func(conn *pgx.Conn) error {
		if err := r.checkColumns(a.Table.Mapping()); err != nil {
			return err
		}
		now, err := postgres.Value[time.Time](ctx, conn, `select pg_catalog.clock_timestamp()`) // the clock that sets created_at
		if err != nil {
			return fmt.Errorf("ask Postgres for the time: %w", err)
		}
		if r.To.IsZero() && len(r.IDs) == 0 && a.Table.Mapping().Has("created_at") {
			r.To = now
		}
		if r.Run == "" {
			r.Run = newRun(cmp.Or(r.To, now))
		}
		table, err := a.resolveReplay(ctx, conn, &r)
		if err != nil {
			return err
		}
		a.Table = table
		// In which order the ids are, and so what is behind the last one, depends on their type.
		layout, err := a.Table.ReadLayout(ctx, conn)
		if err != nil {
			return err
		}
		a.Table = a.Table.As(layout)
		if r.AfterOrder, err = a.readOrder(ctx, conn, r.After); err != nil {
			return err
		}
		if r.NeedsSort, err = a.needsSort(ctx, conn); err != nil {
			return err
		}
		total, err := a.tellChosen(ctx, conn, r)
		if err != nil {
			return err
		}
		if err := a.tellMissing(ctx, conn, r); err != nil || total == 0 {
			return err
		}
		if err := a.checkRoomForReplay(ctx, conn, r.Selection, total, r.Force || r.DryRun); err != nil || r.DryRun {
			return err
		}
		if !r.Yes {
			if err := a.confirm(ctx, "Publish "+figure.Rows(total)+" again?"); err != nil {
				return err
			}
		}
		return (&replaying{Admin: a, Replay: r, conn: conn, total: total, began: time.Now()}).run(ctx)
	})
}

// needsSort returns the value for Selection.NeedsSort.
func (a Admin) needsSort(ctx context.Context, conn *pgx.Conn) (bool, error) {
	var hasIndex bool
	err := a.retryLocked(ctx, func() (err error) {
		hasIndex, err = a.Table.HasIndexInRowOrder(ctx, conn)
		return err
	})
	return !hasIndex, err
}

// tellChosen prints how many rows of each type are chosen, and the first and the last id. It returns how
// many rows that are.
func (a Admin) tellChosen(ctx context.Context, conn *pgx.Conn, r Replay) (total int64, err error) {
	var kinds []outbox.Kind
	err = a.retryLocked(ctx, func() (err error) {
		kinds, err = a.Table.Chosen(ctx, conn, r.Selection)
		return err
	})
	if err != nil {
		return 0, err
	}
	for _, k := range kinds {
		total += k.Rows
		fmt.Fprintf(a.Out, "%12s  %s %s\n", humanize.Comma(k.Rows), quote.Line(k.AggregateType), quote.Line(k.EventType))
	}
	label := "in all"
	if !r.To.IsZero() {
		label += ", created before " + r.To.UTC().Format(time.RFC3339Nano)
	}
	fmt.Fprintf(a.Out, "%12s  %s\n", humanize.Comma(total), label)
	if !r.To.IsZero() && a.Table.Mapping().Skew() > 0 {
		printAdvice(a.Err, "The rows' times have no zone, and were read as UTC. If they are local times, the wrong rows are selected: "+
			"set OUTBOX_TIME_ZONE for this command.")
	}
	if total == 0 {
		return 0, nil
	}
	var first, last string
	err = a.retryLocked(ctx, func() (err error) {
		first, last, err = a.Table.Bounds(ctx, conn, r.Selection)
		return err
	})
	if err == nil {
		fmt.Fprintf(a.Out, "%12s  %s\n%12s  %s\n", "first", quote.Line(first), "last", quote.Line(last))
	}
	return total, err
}

// tellMissing counts the rows that are not due, and names ids that were asked for and can't be replayed, with the reason.
func (a Admin) tellMissing(ctx context.Context, conn *pgx.Conn, r Replay) error {
	var notDue int64
	err := a.retryLocked(ctx, func() (err error) {
		notDue, err = a.Table.CountNotDue(ctx, conn, r.Selection)
		return err
	})
	if notDue > 0 {
		printLine(a.Err, "%s not due, and left out: to publish a row earlier, change its %s", figure.RowsAre(notDue), a.Table.Column("due_at"))
	}
	if err != nil || len(r.IDs) == 0 {
		return err
	}
	states, err := a.readRowStates(ctx, conn, r.IDs)
	if err != nil {
		return err
	}
	for _, id := range r.IDs {
		switch row, there := states[id]; {
		case !there:
			printLine(a.Err, "%s: there is no such row", id)
		case row.Status == "ignored":
			printLine(a.Err, "%s is no event: its status is in OUTBOX_STATUS_IGNORED", quote.Shell(id))
		case row.IsFollower:
			a.explainFollower(id)
		case row.Status == "failed":
			printAdvice(a.Err, "%s is parked: to publish it, run `outbox-relay retry %s` as the table's owner", quote.Shell(id), quote.Operand(a.Table.Naming.Name(id)))
		}
	}
	return nil
}

// replaying is a replay that is under way. The embedded Selection changes with it: After is the last id
// that was asked for, so that the command to continue follows from it.
type replaying struct {
	Admin
	Replay
	conn  *pgx.Conn
	total int64     // rows that were chosen at the beginning
	began time.Time // for the rate and the time that is left

	asked int64          // rows in requests that were sent
	done  int64          // rows in requests that the relay is done with
	last  string         // id of the last of these
	open  []outbox.Asked // requests that the relay is not done with, oldest first
	relay *inspect.RelayWatch
	told  time.Time     // when the last line of progress was printed
	bar   *progress.Bar // nil: output is no terminal
}

// run asks for all rows, and returns when the relay is done with them, or an error says how to continue.
func (r *replaying) run(ctx context.Context) error {
	fmt.Fprintf(r.Err, "run %s\n", r.Run)
	r.relay, r.told, r.last = inspect.WatchRelay(r.conn, r.Table), r.began, r.After
	if terminal := progress.Open(r.Err); terminal != nil {
		r.bar = terminal.Bar("replaying", int(r.total))
	}
	err := r.ask(ctx)
	if err == nil {
		err = r.awaitRequests(ctx, 0)
	}
	if r.bar != nil {
		r.bar.End()
	}
	if err != nil {
		return r.interrupted(ctx, err)
	}
	fmt.Fprintf(r.Out, "run %s: the relay is done with %s, in %s\n", r.Run, figure.Rows(r.done), figure.Span(time.Since(r.began)))
	return nil
}

// ask sends one request after the other, and waits while more than one is open.
func (r *replaying) ask(ctx context.Context) error {
	limit := replayRows
	if r.NeedsSort {
		limit = sortedRows
	}
	for {
		var ids []string
		err := r.retryLocked(ctx, func() (err error) {
			ids, err = r.Table.NextChosen(ctx, r.conn, r.Selection, limit)
			return err
		})
		if err != nil || len(ids) == 0 {
			return err
		}
		// This comes first: the relay may delete the row once it has the request.
		if r.AfterOrder, err = r.readOrder(ctx, r.conn, ids[len(ids)-1]); err != nil {
			return err
		}
		for some := range slices.Chunk(ids, replayRows) {
			if err := r.request(ctx, r.Table, some); err != nil {
				return err
			}
		}
	}
}

// readOrder returns the value of a row's order column; empty if the id is, or if the table has no such column.
func (a Admin) readOrder(ctx context.Context, conn *pgx.Conn, id string) (string, error) {
	m := a.Table.Mapping()
	if id == "" || !m.Has("order") {
		return "", nil
	}
	var value string
	err := a.retryLocked(ctx, func() error {
		return conn.QueryRow(ctx, `select `+m.Text("order")+` from `+m.Name+` e where `+m.IsAmong("$1"), m.Argument(id)).Scan(&value)
	})
	if errors.Is(err, pgx.ErrNoRows) {
		return "", fmt.Errorf("row %s is gone, so its place in the order is unknown: continue with --from, or with --after and another id", quote.Shell(id))
	}
	return value, fault.Wrap(err, "read the order of row %s", quote.Shell(id))
}

// request asks for rows of a table, and waits until no earlier request is open.
func (r *replaying) request(ctx context.Context, table outbox.Table, ids []string) error {
	var asked outbox.Asked
	err := r.retryLocked(ctx, func() (err error) {
		asked, err = table.AskReplay(ctx, r.conn, r.Run, ids)
		return err
	})
	if err != nil {
		return err
	}
	r.After = asked.Last
	r.asked += int64(asked.Rows)
	r.open = append(r.open, asked)
	return r.awaitRequests(ctx, 1)
}

// awaitRequests waits until at most so many requests are open.
func (r *replaying) awaitRequests(ctx context.Context, left int) error {
	if len(r.open) <= left {
		return nil
	}
	return r.relay.Await(ctx, func() (bool, error) {
		if err := r.checkRequestsIntact(ctx); err != nil {
			return false, err
		}
		isDone := func(asked outbox.Asked) bool { return r.relay.HasCarriedOut(r.Run, asked) }
		for ; slices.ContainsFunc(r.open, isDone); r.open = r.open[1:] { // requests are carried out in order
			r.done, r.last = r.done+int64(r.open[0].Rows), r.open[0].Last
		}
		r.tell()
		return len(r.open) <= left, nil
	})
}

// checkRequestsIntact returns errLost if the slot may have lost a request.
func (r *replaying) checkRequestsIntact(ctx context.Context) error {
	return r.retryLocked(ctx, func() error {
		isLost, err := r.relay.HasLostWAL(ctx)
		if isLost {
			return errLost
		}
		return err
	})
}

// tell shows the progress: by a bar on a terminal, elsewhere by a line every few seconds.
func (r *replaying) tell() {
	if r.bar != nil {
		r.bar.Set(int(r.published()))
		r.bar.Note(r.explainWaiting(r.relay))
		return
	}
	if time.Since(r.told) >= tellPause {
		r.told = time.Now()
		fmt.Fprintln(r.Err, r.line())
	}
}

// line says how far the replay is, its rate and the time that is left; or what it waits for.
func (r *replaying) line() string {
	done := r.published()
	line := fmt.Sprintf("%s of %s", humanize.Comma(done), figure.Rows(r.total))
	if why := r.explainWaiting(r.relay); why != "" {
		return line + "; " + why
	}
	if elapsed := time.Since(r.began); done > 0 && elapsed > time.Second {
		rate := float64(done) / elapsed.Seconds()
		line += fmt.Sprintf(", %s/s", humanize.Comma(int64(rate)))
		if left := r.total - done; left > 0 {
			line += ", " + figure.Span(time.Duration(float64(left)/rate*float64(time.Second))) + " left"
		}
	}
	return line
}

// published returns how many rows the relay is done with, including those of the request that it is working
// on.
func (r *replaying) published() int64 {
	if b := r.relay.Progress.Batch; b != nil && b.Run == r.Run && b.Done < b.Rows {
		return r.done + int64(b.Done)
	}
	return r.done
}

// errLost says that requests may never reach the relay.
var errLost = errors.New("the slot does not exist, or was replaced or advanced, so requests may be lost")

// interrupted adds to the error how to continue. What was asked for is in WAL, and the relay publishes it
// whether this command runs or not, unless the slot is lost; only the rest needs another one.
func (r *replaying) interrupted(ctx context.Context, err error) error {
	if errors.Is(err, errLost) {
		r.After = r.last
		return fmt.Errorf("%w: %s of %s are done. To continue once a relay is streaming:\n  %s", err, humanize.Comma(r.done), figure.Rows(r.total), r.command())
	}
	if ctx.Err() != nil {
		err = errors.New("stopped")
	}
	if r.asked == 0 {
		return err
	}
	if r.asked >= r.total {
		return fmt.Errorf("%w: everything is requested (%s of %s done); the relay publishes the rest later", err, humanize.Comma(r.done), figure.Rows(r.asked))
	}
	return fmt.Errorf("%w: %s of %s were requested; the relay publishes those later. To continue:\n  %s",
		err, humanize.Comma(r.asked), figure.Rows(r.total), r.command())
}

// command is the command that continues the run: the same selection and name, behind the last id that was
// asked for.
func (r *replaying) command() string {
	args := []string{"outbox-relay", "replay", "--run", r.Run}
	add := func(flag, value string) {
		if value != "" {
			args = append(args, flag, quote.Shell(value))
		}
	}
	if !r.From.IsZero() {
		add("--from", r.From.UTC().Format(time.RFC3339Nano))
	}
	if !r.To.IsZero() {
		add("--to", r.To.UTC().Format(time.RFC3339Nano))
	} else if r.All {
		args = append(args, "--all")
	}
	add("--table", r.Of)
	add("--aggregate-type", r.AggregateType)
	add("--event-type", r.EventType)
	for _, id := range r.IDs {
		add("--id", id)
	}
	add("--after", r.After)
	if r.Force {
		args = append(args, "--force")
	}
	return strings.Join(args, " ")
}
