package checks

import (
	"context"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
	"outbox-relay/sink/route"
)

// reportCheck passes on the problems that only a running relay can see.
const reportCheck = "report"

// locksCheck names the locks on the relay's tables.
const locksCheck = "locks"

// relayChecks find out whether a relay advances.
var relayChecks = []*Check{
	{Name: reportCheck, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: withFact(pickReport, passOnReport)},
	// This check has no Kind, since a relay can also report a lock that no search finds.
	{Name: locksCheck, Scope: EachStatus, needs: []string{"postgres.connection"}, judge: judgeLocks},
	{Name: "variables", Scope: EachStatus, needs: []string{"postgres.migrations"}, judge: judgeRelayVariables},
	{Kind: problem.HTTPUnserved, Scope: EachStatus, needs: []string{reportCheck}, judge: withFact(pickReport, judgeAddress)},
	{Kind: problem.StreamRefuses, Scope: EachStatus, needs: []string{"nats.stream_kind", "nats.stream_subjects"}, unread: streamUnread, judge: judgeRoom},
	{Name: "standby_wait", Kind: problem.Invisible, Scope: EachStatus, needs: []string{"postgres.connection"}, judge: judgeStandbyWait},
	{Kind: problem.NotAdvancing, Scope: EachStatus, needs: []string{"rows"}, causes: []string{reportCheck, "stream_refuses", "nats.stream_checkpoint"},
		judge: judgeStandstill},
}

func pickReport(f *facts.Set) facts.Fact[facts.Report] { return f.Report }

func passOnReport(r facts.Report, _ facts.Settings) Result {
	if len(r.Problems) == 0 {
		return report()
	}
	return Result{State: Warning, Findings: r.Problems}
}

// compareVariables returns a fault if the command seems to lack the variables of the relay's stream, and otherwise nil.
func compareVariables(ctx context.Context, f *facts.Set) *fault.Error {
	const remedy = fault.NameEnvFile + ", or run this command with the relay's variables"
	progress, _ := f.Progress(ctx) // other checks report a failure
	configured := f.Settings.Sink().Stream.Name
	switch cp := progress.Checkpoint; {
	case cp == nil, cp.Stream == configured:
		return nil
	case cp.Stream == route.AnyStream:
		return &fault.Error{What: "the last relay has run with OUTBOX_STREAM_MODE=any, and this command has own", Remedy: remedy}
	case !f.HasRunningRelay(ctx): // the start's own checks judge the other stream
		return nil
	case configured == route.AnyStream:
		return &fault.Error{What: "the relay runs with OUTBOX_STREAM_MODE=own, and this command has any", Remedy: remedy}
	default:
		return &fault.Error{What: "the checkpoint belongs to stream " + cp.Stream + ", not " + configured, Remedy: remedy + ", such as OUTBOX_STREAM"}
	}
}

// judgeRelayVariables has no finding for doctor, whose variables may be those of the next relay.
func judgeRelayVariables(ctx context.Context, f *facts.Set) (Result, error) {
	difference := compareVariables(ctx, f)
	switch {
	case difference == nil:
		return report(), nil
	case f.HasRunningRelay(ctx):
		difference.What = "the stream was not checked: " + difference.What
		return reportAs(OK, problem.NotChecked, difference), nil
	}
	return reportAs(OK, problem.StreamMismatch, difference), nil
}

// judgeAddress reports a relay that stays up although it can't serve HTTP.
func judgeAddress(r facts.Report, _ facts.Settings) Result {
	if !r.IsAddressTaken {
		return report()
	}
	return report(&fault.Error{What: "another program listens on OUTBOX_HTTP_ADDR, or the relay doesn't answer there: its metrics and probes are missing"})
}

// judgeLocks ignores a search that fails. A lock only explains other problems, and their checks don't depend on it.
func judgeLocks(ctx context.Context, f *facts.Set) (Result, error) {
	locks, _ := f.Locks(ctx)
	if len(locks) == 0 {
		return report(), nil
	}
	return reportAs(Warning, problem.TableLocked, &fault.Error{What: inspect.DescribeLocks(locks)}), nil
}

// isExplainedByLock reports whether rows may be pending only because a lock holds up their marks. That is so if the relay reports
// the lock, or if a search finds one and it is known whether events are late.
//
// A fact that can't be read explains nothing, so its error is ignored.
func isExplainedByLock(ctx context.Context, f *facts.Set) bool {
	reported, _ := f.Report(ctx)
	if problem.HasKind(reported.Problems, problem.TableLocked) {
		return true
	}
	if locks, _ := f.Locks(ctx); len(locks) == 0 {
		return false
	}
	if problem.HasKind(reported.Problems, problem.Late) {
		return true
	}
	isOnTime, _ := f.IsOnTime(ctx)
	return isOnTime
}

// judgeStandstill reports rows that were inserted since the checkpoint last moved, and have waited for long while a relay reads
// the slot. Older rows are no sign: OUTBOX_BACKFILL=false leaves some alone, and the application may hold others locked.
func judgeStandstill(ctx context.Context, f *facts.Set) (Result, error) {
	progress, err := f.Progress(ctx)
	if err != nil || !f.HasRunningRelay(ctx) || f.Settings.Relay.Table.Mode == outbox.Keep || progress.Waiting > 0 {
		return report(), err
	}
	census, err := f.Census(ctx)
	if err != nil || census.OldestSince == nil {
		return report(), err
	}
	waited := progress.At.Sub(*census.OldestSince)
	if min(waited, progress.At.Sub(progress.Checkpoint.UpdatedAt)) < facts.StandsAfter || isExplainedByLock(ctx, f) {
		return report(), nil
	}
	return report(&fault.Error{
		What: "rows have been pending for " + figure.Span(waited) + ", and the checkpoint hasn't moved: the relay that holds the slot isn't advancing"}), nil
}
