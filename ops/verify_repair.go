package ops

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/inspect"
	"outbox-relay/internal/inspect/verify"
	"outbox-relay/internal/streamview"
)

// repair replays the rows that a check finds missing, and then reports a second check.
func (a Admin) repair(ctx context.Context, conn *pgx.Conn, stream *streamview.Stream, v Verify) error {
	result, err := a.compare(ctx, conn, stream, v)
	if err != nil {
		return err
	}
	defer result.Close()
	if !result.CaughtUp && !v.DryRun {
		return errors.New("a repair needs a relay that has caught up: start it, run `outbox-relay wait`, and try again")
	}
	if v.DryRun || result.Repairs == 0 {
		a.describeRepair(result, v)
		_, _ = a.checkRoom(ctx, stream, result.Repairs, true) // it prints a refusal as a warning
		return a.printReport(&result.Report, v.JSON)
	}
	printLine(a.Err, "%s", (*verifyReport)(&result.Report).describeCounts())
	a.describeRepair(result, v)
	isConsumed, err := a.checkRoom(ctx, stream, result.Repairs, v.Force)
	if err != nil {
		return err
	}
	if !v.Yes {
		if err := a.confirm(ctx, "Publish "+rows(result.Repairs)+" again?"); err != nil {
			return err
		}
	}
	if err := a.replayRepairs(ctx, conn, result); err != nil {
		return fmt.Errorf("the repair is incomplete, so run it again: %w", err)
	}
	// Consumers remove the replays, so that nothing would show the repair.
	if isConsumed && v.Of == "" && (v.All || !v.From.IsZero()) && result.Facts.CanStore {
		if err := result.Facts.Accept(ctx, result.Began); err != nil {
			return err
		}
	}
	v.Repair, v.All = false, false
	return a.verifyOnce(ctx, conn, stream, v)
}

// acceptGaps shows what is gone, records that this is no finding any more, and then reports a second check.
func (a Admin) acceptGaps(ctx context.Context, conn *pgx.Conn, stream *streamview.Stream, v Verify) error {
	result, err := a.compare(ctx, conn, stream, v)
	if err != nil {
		return err
	}
	result.Close()
	report := &result.Report
	if report.Missing.Count+report.Gaps.Count == 0 {
		return a.printReport(report, v.JSON)
	}
	if err := show(a.Err, (*verifyReport)(report), false); err != nil {
		return err
	}
	if !v.Yes {
		if err := a.confirm(ctx, fmt.Sprintf("Accept for good that %s events are not in the stream?", grouped(report.Missing.Count+report.Gaps.Count))); err != nil {
			return err
		}
	}
	if err := result.Facts.Accept(ctx, result.Began); err != nil {
		return err
	}
	return a.verifyOnce(ctx, conn, stream, v)
}

func (a Admin) describeRepair(result *verify.Result, v Verify) {
	missing, doubts := result.Report.Missing.Count, result.Report.NotJudged
	if result.Unconfirmed {
		printLine(a.Err, "To replay: nothing, since more rows seem missing (%s) than messages are gone (%s).", grouped(missing), grouped(result.Report.Gone))
		return
	}
	printLine(a.Err, "To replay: %s missing, and %s not judged.", rows(missing), rows(result.Repairs-missing))
	if left := doubts[verify.BeforeRelay] + doubts[verify.Uncertain] + doubts[verify.Removed] + missing - result.Repairs; left > 0 {
		orAll := ", and --all those that may be the relay's"
		if v.All {
			orAll = ""
		}
		printLine(a.Err, "Left out: %s not judged. --from TIME also replays those created since then%s.", rows(left), orAll)
	}
	if result.Repairs > 0 {
		printLine(a.Err, "Consumers see replays: after newer events, with the same ce-id and the header Outbox-Replay.")
	}
}

// replayRepairs requests the rows as replay does, and returns when the relay is done with them.
func (a Admin) replayRepairs(ctx context.Context, conn *pgx.Conn, result *verify.Result) error {
	now := time.Now()
	r := &replaying{Admin: a, Replay: Replay{Run: newRun(now)}, conn: conn, total: result.Repairs, began: now, told: now, relay: inspect.WatchRelay(conn, a.Table)}
	var ids []string
	err := result.EachRepair(func(id string) error {
		if ids = append(ids, id); len(ids) < replayRows && r.asked+int64(len(ids)) < r.total {
			return nil
		}
		for _, part := range a.Table.Parts(ids) {
			if err := r.request(ctx, part.Table, part.IDs); err != nil {
				return err
			}
		}
		ids = nil
		return nil
	})
	if err == nil {
		err = r.awaitRequests(ctx, 0)
	}
	if err == nil {
		printLine(a.Err, "run %s: the relay is done with %s; verifying again", r.Run, rows(r.done))
	}
	return err
}
