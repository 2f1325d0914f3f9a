package checks

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
)

// gapChecks and incidentChecks report the recorded gaps, until an operator closes them.
var gapChecks = []*Check{
	newGapCheck(Check{Kind: problem.StreamGap}, gapDescribers{
		provenance.LostMessages:    describeLostMessages,
		provenance.MissingMessages: describeHole,
		provenance.LostEvents:      describeLostEvents,
		provenance.LostFollowers:   describeLostFollowers,
		provenance.MissedRows:      describeMissedRows,
		provenance.ReturnedTable:   describeReturnedTable,
		provenance.UnreadWAL:       describeUnreadWAL,
		provenance.VanishedRows:    describeVanishedRows,
		provenance.UntrackedRows:   describeUntrackedRows,
	}),
	{Name: "rows_left_out", Kind: problem.StreamGap, Scope: EachSurvey, needs: []string{"parked"}, judge: judgeLeftOutRows,
		gaps: []provenance.GapKind{provenance.OldKeptRows}},
	{Kind: problem.ConsumerAhead, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: judgeConsumersAhead,
		gaps: []provenance.GapKind{provenance.SkippingConsumer}},
}

const (
	acceptGaps      = "run " + fault.AcceptGaps
	replayAndAccept = "publish those that need events with " + fault.Replay + ", and then " + acceptGaps
	writeAndAccept  = "write these events again if you need them, and then " + acceptGaps
)

// gapDescribers maps each kind of gap to the function that describes it for status.
type gapDescribers map[provenance.GapKind]func(provenance.Gap, facts.Settings) *fault.Error

// newGapCheck fills in the check c, so that it reports open gaps. It reports the kinds of gaps that have an entry in describers.
func newGapCheck(c Check, describers gapDescribers) *Check {
	c.Scope = EachSurvey
	c.needs = []string{"postgres.migrations"}
	c.gaps = slices.Sorted(maps.Keys(describers))
	c.judge = withFact(pickRecord, func(record *provenance.Record, s facts.Settings) Result {
		var found []*fault.Error
		for _, gap := range record.OpenGaps().Of(c.gaps...) {
			found = append(found, describers[gap.Kind](gap, s))
		}
		return report(found...)
	})
	return &c
}

func pickRecord(f *facts.Set) facts.Fact[*provenance.Record] { return f.Record }

// adviseRepair chooses the remedy for lost messages. The two strings are the remedies for a relay that keeps its published rows, and for
// one that deletes them. With OUTBOX_STREAM_MODE=any it advises a replay, since verify doesn't work there.
func adviseRepair(s facts.Settings, withRows, withoutRows string) string {
	switch {
	case s.Relay.Table.Mode == outbox.Delete:
		return withoutRows
	case s.UsesAnyStream():
		return replayAndAccept
	}
	return withRows
}

func describeLostMessages(gap provenance.Gap, s facts.Settings) *fault.Error {
	return &fault.Error{What: fmt.Sprintf("the stream has lost messages %d to %d, as adopt found at %s", gap.First, gap.Last, figure.Time(gap.At)),
		Remedy: adviseRepair(s, problem.StreamGap.Remedy, "their rows are deleted: "+writeAndAccept)}
}

func describeLostEvents(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: "NATS has lost events that the relay can't send again, since their rows are missing, changed, unreadable or too large" +
		describeIncident(gap, "ids"),
		Remedy: "nothing is needed for an event that you have erased. Otherwise write it again; or, if its row is still there, send it as it is now " +
			"with `outbox-relay replay --id ID` as the table's owner. The relay's log has all ids. Then " + acceptGaps}
}

func describeLostFollowers(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: "events are lost: their rows were deleted while they waited behind a parked event" + describeIncident(gap, "ids"),
		Remedy: "nothing is needed for events that you have erased. Otherwise write them again, and make your cleanup leave parked rows alone. " +
			"The relay's log has all ids. Then " + acceptGaps}
}

func describeHole(gap provenance.Gap, s facts.Settings) *fault.Error {
	repair := adviseRepair(s, "publish them again with `outbox-relay verify --repair` as the table's owner. "+
		"If they were the stream's oldest messages, add --from with a time before them, and afterwards "+acceptGaps,
		"no row is left to repair them from: "+writeAndAccept)
	return &fault.Error{What: gap.Hole.String() + ", as the relay found at " + figure.Time(gap.At),
		Remedy: "if they were deleted on purpose, " + acceptGaps + "; otherwise, as after a power cut at NATS, " + repair}
}

func describeMissedRows(gap provenance.Gap, s facts.Settings) *fault.Error {
	remedy := replayAndAccept
	if s.UsesOwnStream() {
		remedy = "as the table's owner, publish them with `outbox-relay verify --repair --all`, " +
			"which also repeats events that have left the stream; or " + remedy
	}
	return &fault.Error{What: "the stream can lack rows that the slot had missed before adopt ran at " + figure.Time(gap.At), Remedy: remedy}
}

func describeReturnedTable(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{Remedy: replayAndAccept,
		What: "table " + gap.Table + " was taken out or couldn't be used, and OUTBOX_BACKFILL=false has left the rows of that time pending"}
}

func describeUnreadWAL(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: gap.SlotGap.String(),
		Remedy: "nothing is lost if the application was stopped and the relay had caught up, as in a planned move. Otherwise find out " +
			"which events consumers lack, and emit only those, since nothing can replay them. In both cases, then " + acceptGaps}
}

const tableWasUnreadable = "events may be lost: the relay couldn't read their table for a while, "

func describeVanishedRows(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: tableWasUnreadable + "and afterwards didn't find their rows" + describeIncident(gap, "ids"),
		Remedy: "the relay's log has all ids. If consumers lack these events, insert them again. To end this report, " + acceptGaps}
}

func describeUntrackedRows(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: tableWasUnreadable + "and skipped more rows than it can track" + describeIncident(gap, "tables"),
		Remedy: "if pending rows were deleted in that time, insert the missing events again. Otherwise nothing is lost. " +
			"To end this report, " + acceptGaps}
}

// judgeConsumersAhead asks NATS only if a consumer is on record. Without an answer, the record stands.
func judgeConsumersAhead(ctx context.Context, f *facts.Set) (Result, error) {
	record, err := f.Record(ctx)
	if err != nil {
		return Result{}, err
	}
	var found []*fault.Error
	for _, gap := range record.OpenGaps().Of(provenance.SkippingConsumer) {
		if consumers, _ := f.Consumers(ctx); !slices.Contains(consumers.Replaced, gap.Consumer) {
			found = append(found, gap.Consumer.Describe(f.Settings.UsesAnyStream()))
		}
	}
	return report(found...), nil
}

func judgeLeftOutRows(ctx context.Context, f *facts.Set) (Result, error) {
	record, err := f.Record(ctx)
	if err != nil || !record.OpenGaps().Has(provenance.OldKeptRows) {
		return report(), err
	}
	if hasRows, err := facts.AskTables(ctx, f, record.MayHaveLeftOutRows); !hasRows {
		return report(), err
	}
	return report(&fault.Error{What: "OUTBOX_BACKFILL=true doesn't publish the rows that an earlier start has left out",
		Remedy: "to leave them out, start the relay with OUTBOX_BACKFILL=false again; or " + replayAndAccept}), nil
}
