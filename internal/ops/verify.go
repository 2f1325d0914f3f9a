package ops

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/config"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/ops/verify"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/sink"
	"outbox-relay/sink/streamview"
)

// Verify has the options of the command verify.
type Verify struct {
	From, To     time.Time     // rows created in [From, To); zero is no limit
	Of           string        // the table to check; empty checks all
	ConfirmDelay time.Duration // the relay's: an idle relay shows its progress so much later
	JSON         bool
	Repair       bool // replay the missing rows
	All          bool // Repair also replays rows for which no message is known to be gone
	Force        bool // Repair may push unread messages out of the stream
	AcceptGaps   bool // record that the messages which are gone by now are no findings
	DryRun       bool // only say what Repair would replay
	Yes          bool // do not ask before replaying
}

// catchUpLimit is how long verify waits for a relay that is behind.
const catchUpLimit = time.Minute

// errFindings ends verify with exit code 1.
var errFindings = errors.New("verify has findings: docs/verifying.md explains them")

// check refuses options that contradict each other or the table.
func (v Verify) check(table outbox.Table) error {
	hasRange := !v.From.IsZero() || !v.To.IsZero()
	switch {
	case v.AcceptGaps && (v.Repair || hasRange || v.Of != ""):
		return fmt.Errorf("%w: --accept-gaps is for the whole stream: pass only --dry-run, --yes or --json with it", ErrUsage)
	case !v.Repair && (v.All || v.Force || (v.DryRun || v.Yes) && !v.AcceptGaps):
		return fmt.Errorf("%w: --dry-run, --all, --force and --yes need --repair", ErrUsage)
	case v.All && hasRange:
		return fmt.Errorf("%w: --all stands in place of a range: leave out --all, or --from and --to", ErrUsage)
	case !v.From.IsZero() && !v.To.IsZero() && !v.From.Before(v.To):
		return fmt.Errorf("%w: --from is not before --to", ErrUsage)
	case table.Columns.Name("created_at") == "" && hasRange:
		return fmt.Errorf("%w: --from and --to need OUTBOX_COLUMN_CREATED_AT, which is not set: --repair --all needs no times", ErrUsage)
	}
	return nil
}

// Verify compares the rows with the stream, and prints a report. Findings are an error, unless it repairs them all.
func (a Admin) Verify(ctx context.Context, v Verify) error {
	if a.usesAnyStream() && !v.AcceptGaps {
		return &fault.Error{What: "verify doesn't work with OUTBOX_STREAM_MODE=any: it checks that one stream has each event exactly once and in commit order, " +
			"which only own promises", Remedy: "`outbox-relay show ID` finds an event's message, and " + fault.Replay + " publishes events again"}
	}
	if err := v.check(a.Table); err != nil {
		return err
	}
	a.changesEvents = v.Repair
	return a.use(ctx, verify.Settings(), func(conn *pgx.Conn) error {
		if v.AcceptGaps {
			if err := a.reportLostFollowers(ctx, conn, v.DryRun); err != nil {
				return err
			}
		}
		if a.usesAnyStream() {
			return a.acceptLosses(ctx, conn, v)
		}
		return a.useStream(ctx, func(stream *streamview.Stream) error {
			switch {
			case v.Repair:
				return a.repair(ctx, conn, stream, v)
			case v.AcceptGaps:
				return a.acceptGaps(ctx, conn, stream, v)
			}
			return a.verifyOnce(ctx, conn, stream, v)
		})
	})
}

func (a Admin) verifyOnce(ctx context.Context, conn *pgx.Conn, stream *streamview.Stream, v Verify) error {
	result, err := a.compare(ctx, conn, stream, v)
	if err != nil {
		return err
	}
	result.Close()
	return a.printReport(&result.Report, v.JSON)
}

func (a Admin) printReport(r *verify.Report, asJSON bool) error {
	if err := show(a.Out, (*verifyReport)(r), asJSON); err != nil || r.Findings() == 0 {
		return err
	}
	return fmt.Errorf("%w. %s", errFindings, (*verifyReport)(r).describeJudged())
}

// compare runs one check, and prints its progress. The caller closes the result.
func (a Admin) compare(ctx context.Context, conn *pgx.Conn, stream *streamview.Stream, v Verify) (*verify.Result, error) {
	check := &verify.Check{Conn: conn, Stream: stream, Table: a.Table, From: v.From, To: v.To, Backfill: !a.NoBackfill, Repairs: v.Repair, All: v.All,
		Origin:  func(system string) string { return sink.StreamConfig{SystemID: system, Slot: a.Table.Slot}.Origin() },
		CatchUp: func(ctx context.Context) (bool, error) { return a.catchUp(ctx, conn, catchUpLimit+v.ConfirmDelay) }}
	if v.Of != "" {
		table, err := a.findTable(v.Of)
		if err != nil {
			return nil, err
		}
		check.Only = &table
	}
	running, stop := context.WithCancel(ctx)
	var printer sync.WaitGroup
	defer printer.Wait()
	defer stop()
	printer.Go(func() {
		for wait.For(running, tellPause) == nil {
			rowsRead, messages, compared := check.Progress()
			printLine(a.Err, "read %s and %s, compared %d%%", figure.Rows(rowsRead), figure.Count(messages, "message"), 100*compared/max(rowsRead+messages, 1))
		}
	})
	result, err := check.Run(ctx)
	switch {
	case err != nil && ctx.Err() != nil:
		return nil, errors.New("stopped")
	case err != nil:
		return nil, err
	}
	for _, gap := range result.Facts.OpenGaps().Of(provenance.UnreadWAL) {
		result.Report.Notes = append(result.Report.Notes, "No row shows this gap: "+gap.SlotGap.String()+". status reports it until you pass --accept-gaps.")
	}
	for _, name := range a.unpublished {
		result.Report.Notes = append(result.Report.Notes,
			"Table "+name+" is not in the publication, and was not checked: run `outbox-relay migrate` as the table's owner.")
	}
	for i, note := range result.Report.Notes {
		result.Report.Notes[i] = invocation.AddEnvFiles(note)
	}
	return result, nil
}

// findTable returns the table of --table. It takes the name as the catalog has it, or as OUTBOX_TABLE does. The default schema is
// that of the first table, and then public.
func (a Admin) findTable(name string) (outbox.Table, error) {
	spellings := []string{name, a.Table.Schema + "." + name}
	for _, sql := range []string{postgres.Quote(a.Table.Schema) + "." + name, name} {
		if table, err := config.ParseTable(sql); err == nil {
			spellings = append(spellings, table.String())
		}
	}
	for _, spelling := range spellings {
		if table, known := a.Table.Named(spelling); known {
			return table, nil
		}
	}
	return a.Table, fmt.Errorf("%w: --table %s is not among the tables of OUTBOX_TABLE", ErrUsage, name)
}

// catchUp waits until the relay has confirmed every commit so far. It returns false if no relay runs, or after the limit.
func (a Admin) catchUp(ctx context.Context, conn *pgx.Conn, limit time.Duration) (caughtUp bool, err error) {
	relay := inspect.WatchRelay(conn, a.Table)
	began := time.Now()
	mark, err := relay.Mark(ctx)
	if err != nil {
		return false, err
	}
	hasNamedLocks := false
	err = relay.Await(ctx, func() (bool, error) {
		if len(relay.Locks) > 0 && !hasNamedLocks {
			hasNamedLocks = true
			printLine(a.Err, "%s", a.explainWaiting(relay))
		}
		caughtUp = relay.IsRunning() && relay.HasConfirmed(mark)
		return caughtUp || !relay.IsRunning() || time.Since(began) > limit, nil
	})
	return caughtUp, err
}
