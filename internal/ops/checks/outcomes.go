package checks

import (
	"context"
	"fmt"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
)

// outcomeChecks find parked events, and outcomes that aren't in their rows yet. A check that reads the outbox needs "parked":
// if that has met a lock or a timeout, it would fail as slowly.
var outcomeChecks = []*Check{
	{Name: "rows", Scope: EachStatus, needs: []string{"postgres.migrations"}, unread: rowsUnread, judge: judgeCensus},
	{Kind: problem.Parked, Scope: EachSurvey, needs: []string{"rows"}, unread: rowsUnread, judge: judgeParked},
	{Kind: problem.ParkedWithoutRow, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: withFact(pickProgress, judgeKeptEvents)},
	{Name: "parked_ids", Kind: problem.ParkedWithoutRow, Scope: EachSurvey, needs: []string{"parked"}, judge: searchTables(findInEach(inspect.CheckParkedIDs), "")},
	{Kind: problem.ParkedRowsLost, Scope: EachSurvey, needs: []string{"parked"}, judge: searchTables(inspect.FindLostParkedRows, "")},
	{Kind: problem.MarksRefused, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: withFact(pickProgress, judgeRefusedMarks)},
	{Kind: problem.RowsLocked, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: withFact(pickProgress, judgeLockedRows)},
}

const rowsUnread = "the rows were not counted"

func pickProgress(f *facts.Set) facts.Fact[checkpoint.Progress] { return f.Progress }

func judgeCensus(ctx context.Context, f *facts.Set) (Result, error) {
	_, err := f.Census(ctx)
	return report(), err
}

func judgeParked(ctx context.Context, f *facts.Set) (Result, error) {
	parked, err := f.Parked(ctx)
	if parked.Count == 0 {
		return report(), err
	}
	found := &fault.Error{What: DescribeParked(parked), Shell: "outbox-relay retry --all"}
	if len(parked.Newest) > 0 {
		found.What += ", such as " + quote.Cut(parked.Newest[0].ID) + ": " + quote.Cut(parked.Newest[0].Reason)
	}
	found.What += DescribeFollowers(parked)
	return report(found), err
}

// DescribeParked says how many rows are parked. It counts followers only if nothing else is parked.
func DescribeParked(parked outbox.Parked) string {
	atLeast := figure.AtLeast(parked.IsExact)
	if parked.Followers == parked.Count {
		return atLeast + figure.RowsAre(parked.Count) + " parked behind an earlier event"
	}
	return atLeast + figure.RowsAre(parked.Count-parked.Followers) + " parked"
}

// DescribeFollowers returns a sentence about the followers of other parked rows, with a semicolon before it. It is empty if there are none.
func DescribeFollowers(parked outbox.Parked) string {
	if parked.Followers == 0 || parked.Followers == parked.Count {
		return ""
	}
	return "; " + figure.AtLeast(parked.IsExact) + figure.RowsAre(parked.Followers) + " waiting until you retry or delete the parked event that holds them"
}

func judgeKeptEvents(p checkpoint.Progress, _ facts.Settings) Result {
	if p.Kept == 0 {
		return report()
	}
	return report(&fault.Error{
		What: "outbox_relay_leftovers keeps " + figure.Rows(int64(p.Kept)) + " of parked events: their rows were deleted, or are marked as published"})
}

func judgeRefusedMarks(p checkpoint.Progress, _ facts.Settings) Result {
	if p.Refused == 0 {
		return report()
	}
	return report(&fault.Error{What: fmt.Sprintf("Postgres refuses to write the outcome of %s: %s", figure.Rows(int64(p.Refused)), p.Refusal)})
}

func judgeLockedRows(p checkpoint.Progress, _ facts.Settings) Result {
	locked := p.Waiting - p.Refused
	if locked <= 0 {
		return report()
	}
	return report(&fault.Error{What: figure.RowsAre(int64(locked)) + " locked by the application, or not tried again yet: outcomes are written later"})
}
