package checks

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/ops/internal/facts"
	"outbox-relay/ops/internal/figure"
	"outbox-relay/outbox"
)

// gapChecks find events that the relay has passed without publishing them.
var gapChecks = []*Check{
	{Kind: problem.StreamGap, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: withFact(pickRecord, judgeRecordedGaps)},
	{Name: "rows_left_out", Kind: problem.StreamGap, Scope: EachSurvey, needs: []string{"parked"}, judge: judgeLeftOutRows},
	{Kind: problem.ConsumerAhead, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: judgeConsumersAhead},
	// The search waits for the relay to pass a mark.
	{Kind: problem.RowsPassed, Scope: EachSurvey, needs: []string{"parked"}, judge: judgePassedRows,
		unread: "it isn't known whether the relay has passed pending rows",
		causes: []string{reportCheck, "not_advancing", "stream_refuses", "postgres.slot", "postgres.slot_reader",
			"nats.connection", "nats.stream", "nats.stream_kind", "nats.stream_subjects", "nats.stream_checkpoint"}},
}

const (
	acceptGaps      = "run " + fault.AcceptGaps
	replayAndAccept = "publish those that need events with " + fault.Replay + ", and then " + acceptGaps
	writeAndAccept  = "write these events again if you need them, and then " + acceptGaps
)

func pickRecord(f *facts.Set) facts.Fact[*provenance.Record] { return f.Record }

func judgeRecordedGaps(record *provenance.Record, s facts.Settings) Result {
	afterLoss := problem.StreamGap.Remedy
	afterHole := "publish them again with `outbox-relay verify --repair` as the table's owner"
	afterMiss := "as the table's owner, publish them with `outbox-relay verify --repair --all`, " +
		"which also repeats events that have left the stream; or " + replayAndAccept
	if s.UsesAnyStream() { // verify can't compare
		afterLoss = replayAndAccept
		afterHole = replayAndAccept
		afterMiss = replayAndAccept
	}
	if s.Relay.Table.Mode == outbox.Delete {
		afterLoss = "their rows are deleted: " + writeAndAccept
		afterHole = "no row is left to repair them from: " + writeAndAccept
	}
	var gaps []*fault.Error
	for _, loss := range record.OpenLosses() {
		gaps = append(gaps, &fault.Error{Remedy: afterLoss,
			What: fmt.Sprintf("the stream has lost messages %d to %d, as adopt found at %s", loss.First, loss.Last, figure.Time(loss.At))})
	}
	for _, hole := range record.OpenHoles() {
		gaps = append(gaps, &fault.Error{What: hole.String() + ", as the relay found at " + figure.Time(hole.At),
			Remedy: "if they were deleted on purpose, " + acceptGaps + "; otherwise, as after a power cut at NATS, " + afterHole})
	}
	if record.HasMissedRows() {
		gaps = append(gaps, &fault.Error{Remedy: afterMiss,
			What: "the stream can lack rows that the slot had missed before adopt ran at " + figure.Time(record.Missed)})
	}
	for _, table := range record.ListOpenReturns() {
		gaps = append(gaps, &fault.Error{Remedy: replayAndAccept,
			What: "table " + table + " was taken out or couldn't be used, and OUTBOX_BACKFILL=false has left the rows of that time pending"})
	}
	if gap := record.OpenSlotGap(); gap != nil {
		gaps = append(gaps, &fault.Error{What: gap.String(),
			Remedy: "nothing is lost if the application was stopped and the relay had caught up, as in a planned move. Otherwise find out " +
				"which events consumers lack, and emit only those, since nothing can replay them. In both cases, then " + acceptGaps})
	}
	return report(append(gaps, describeUnreadInserts(record)...)...)
}

// describeUnreadInserts returns the gaps from a time in which one of several tables couldn't be read.
func describeUnreadInserts(record *provenance.Record) (gaps []*fault.Error) {
	const mayBeLost = "events may be lost: the relay couldn't read their table for a while, "
	if incident, isOpen := record.OpenIncident(provenance.VanishedRows); isOpen {
		gaps = append(gaps, &fault.Error{What: mayBeLost + "and afterwards didn't find their rows (" + describeIncident(incident, "ids") + ")",
			Remedy: "the relay's log has all ids. If consumers lack these events, insert them again. To end this report, " + acceptGaps})
	}
	if incident, isOpen := record.OpenIncident(provenance.UntrackedRows); isOpen {
		gaps = append(gaps, &fault.Error{What: mayBeLost + "and skipped more rows than it can track (" + describeIncident(incident, "tables") + ")",
			Remedy: "if pending rows were deleted in that time, insert the missing events again. Otherwise nothing is lost. " +
				"To end this report, " + acceptGaps})
	}
	return gaps
}

// judgeConsumersAhead asks NATS only if a consumer is on record. Without an answer, the record stands.
func judgeConsumersAhead(ctx context.Context, f *facts.Set) (Result, error) {
	record, err := f.Record(ctx)
	if err != nil {
		return Result{}, err
	}
	var found []*fault.Error
	for _, ahead := range record.OpenConsumersAhead() {
		if consumers, _ := f.Consumers(ctx); !slices.Contains(consumers.Replaced, ahead) {
			found = append(found, ahead.Describe(f.Settings.UsesAnyStream()))
		}
	}
	return report(found...), nil
}

func judgeLeftOutRows(ctx context.Context, f *facts.Set) (Result, error) {
	record, err := f.Record(ctx)
	if err != nil || !record.WantsKeptRows() {
		return report(), err
	}
	if hasRows, err := facts.AskTables(ctx, f, record.MayHaveLeftOutRows); !hasRows {
		return report(), err
	}
	return report(&fault.Error{What: "OUTBOX_BACKFILL=true doesn't publish the rows that an earlier start has left out",
		Remedy: "to leave them out, start the relay with OUTBOX_BACKFILL=false again; or " + replayAndAccept}), nil
}

func judgePassedRows(ctx context.Context, f *facts.Set) (Result, error) {
	config := f.Settings.Relay
	if progress, err := f.Progress(ctx); err != nil || progress.Checkpoint == nil || config.Table.Mode == outbox.Keep {
		return report(), err
	}
	found, err := facts.AskTables(ctx, f, func(ctx context.Context, conn *pgx.Conn, tables outbox.Table) ([]*fault.Error, error) {
		passed, err := inspect.FindPassedRows(ctx, conn, tables, f.Settings.MaxPages, config.Backfill || tables.Columns.FollowsRows)
		if len(passed) > 0 && err == nil {
			passed = prependFormerRows(ctx, conn, tables, passed)
		}
		return passed, err
	})
	if err != nil && isExplainedByLock(ctx, f) {
		return skip("a lock keeps the relay from marking rows"), nil
	}
	return report(found...), err
}

// prependFormerRows puts the rows of former settings first, if it finds some. They are among the passed ones, and must not be replayed unseen.
func prependFormerRows(ctx context.Context, conn *pgx.Conn, tables outbox.Table, passed []*fault.Error) []*fault.Error {
	earlier, _ := tableset.ReadEarlier(ctx, conn, tables) // the passed rows are reported in any case
	former, _ := inspect.FindFormerRows(ctx, conn, tables.All(), earlier.Formers)
	if former == nil {
		return passed
	}
	found := []*fault.Error{{What: "the settings have changed, and the relay has passed old rows: " + former.What, Remedy: former.Remedy}}
	for _, rows := range passed {
		found = append(found, &fault.Error{What: rows.What, Remedy: "only for rows that were neither published nor scheduled under the former settings: " + rows.Remedy})
	}
	return found
}
