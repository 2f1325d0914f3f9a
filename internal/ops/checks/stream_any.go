package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// anyStreamChecks find out whether each subject has a stream that takes its events.
var anyStreamChecks = onlyWith(facts.Settings.UsesAnyStream, []*Check{
	{Name: "aggregate_id", causes: []string{"postgres.variables"}, judge: judgeAggregateID},
	{Name: "stream", Scope: EachSurvey, Kind: problem.SubjectUnserved, needs: []string{"connection", "postgres.migrations"}, unread: streamUnread,
		judge: judgeOurStreams},
	{Name: "stream_kind", needs: []string{"stream"}, judge: judgeStreamsAnswer},
	{Name: "stream_subjects", Scope: EachSurvey, Kind: problem.SubjectUnserved, needs: []string{"stream"}, judge: withFact(pickRoutes, judgeRowSubjects)},
	{Name: "stream_owner", needs: []string{"stream"}, judge: withEachStream(judgeOtherOwner)},
})

const (
	// StreamUnreadable says what follows if the relay's user can't read a stream.
	StreamUnreadable = "its settings can't be read, so with interest retention it drops events that have no consumer yet"
	// NoStreamYet stands in place of the names of our streams.
	NoStreamYet = "none has acknowledged an event, or has the subject of a recent row"

	allRowsHaveStream = "no recent or pending row lacks a stream"
	startNATSServers  = "check that a majority of the NATS servers is running, and the hub of a leaf node; events wait in the slot meanwhile"
)

func pickRoutes(f *facts.Set) facts.Fact[facts.Routes] { return f.Routes }

// judgeAggregateID warns of a table whose events wait for each other.
func judgeAggregateID(ctx context.Context, f *facts.Set) (Result, error) {
	columns := f.Settings.Relay.Table.Columns
	lack := "the table has no aggregate id"
	if !columns.AsIs || columns.Names["aggregate_id"] != "" {
		table, _ := facts.AskTables(ctx, f, findTableWithoutAggregateIDs) // other checks report a table that can't be read
		if table == "" {
			return pass("each aggregate gets one event per round trip to NATS; rows without an aggregate id count as one"), nil
		}
		lack = "most of the newest rows of table " + table + " have no aggregate id"
	}
	return advise(&fault.Error{What: lack + ", so the relay sends one event per round trip to NATS " +
		"(at most 500 per second at 2 ms), and an event that waits holds up all others",
		Remedy: "if that is too slow, " + route.AdviseAggregateID(columns.AsIs)}), nil
}

// findTableWithoutAggregateIDs returns the first table in which many of the newest rows, and most, have none. Otherwise the name is empty.
func findTableWithoutAggregateIDs(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (string, error) {
	const manyRows = 100
	var first string
	_, err := postgres.ReadEach(ctx, conn, tables.All(), func(ctx context.Context, conn postgres.Queryer, t outbox.Table) (struct{}, error) {
		if first != "" {
			return struct{}{}, nil
		}
		lacksIDs, err := postgres.Value[bool](ctx, conn, `select count(*) filter (where coalesce(e.`+t.Column("aggregate_id")+`::text, '') = '')
			>= greatest($1::int8, count(*) / 2 + 1) from `+skipped.NewestRows(t), manyRows)
		if lacksIDs {
			first = cmp.Or(first, t.String())
		}
		return struct{}{}, err
	})
	if first != "" { // the error of a later table doesn't matter
		return first, nil
	}
	return "", err
}

func judgeOurStreams(ctx context.Context, f *facts.Set) (Result, error) {
	if _, err := f.Record(ctx); err != nil {
		return Result{}, err
	}
	routes, err := f.Routes(ctx)
	if route.IsUnreadable(err) {
		return judgeWithoutJetStream(ctx, f, err).withObstacle("the stream: " + StreamUnreadable), nil
	}
	if err != nil {
		return Result{}, withRemedy(err, startNATSServers)
	}
	names := slices.Concat(routes.Names, routes.Expected, routes.Unreadable)
	switch orphans := describeOrphans(routes); {
	case len(orphans) > 0 && len(names) == 0:
		return reportAs(Fault, problem.SubjectUnserved, fault.Join(orphans)).asPassable(), nil
	case len(orphans) > 0:
		return report(orphans...), nil
	case len(names) == 0:
		return reportAs(Warning, problem.NotChecked, &fault.Error{Remedy: route.ErrNoStream.Remedy,
			What: "no stream is known to take the next event: " + NoStreamYet + "; the relay creates none"}), nil
	}
	return pass("%s", strings.Join(names, ", ")), nil
}

// withRemedy gives an error a remedy unless it has one.
func withRemedy(err error, remedy string) *fault.Error {
	f := *fault.Of(err)
	f.Remedy = cmp.Or(f.Remedy, remedy)
	return &f
}

// judgeWithoutJetStream is for a user who can only publish.
func judgeWithoutJetStream(ctx context.Context, f *facts.Set, err error) Result {
	if errors.Is(err, streamview.ErrDenied) {
		unread := &fault.Error{What: "the streams could not be read: " + err.Error(),
			Remedy: "none needed for publishing; to check streams and consumers, run this command with a NATS user that can read them"}
		return reportAs(Skipped, problem.NotChecked, unread).
			withNote("the relay works without this check: %s; to enable the check, add these %s", err, describeGrants(ctx, f))
	}
	return reportAs(Warning, problem.NotChecked, &fault.Error{
		What:   "the streams could not be read: JetStream doesn't answer here, so events need an import or a leaf node to reach one (" + err.Error() + ")",
		Remedy: "behind a leaf node, set OUTBOX_NATS_DOMAIN to the hub's; with an import, none is needed; otherwise check OUTBOX_NATS_URL, and start nats-server with -js"})
}

func describeOrphans(routes facts.Routes) (found []*fault.Error) {
	for _, orphan := range routes.ListOrphans() {
		fate := "no longer has the subject " + orphan.Pattern
		remedy := problem.SubjectUnserved.Remedy
		if orphan.IsStreamDeleted {
			remedy = "first " + fault.SaveNATSStore + ". Then " + remedy
			fate = "is gone"
		}
		if orphan.IsGuess {
			orphan.Pattern = "its subjects"
		}
		found = append(found, &fault.Error{Remedy: remedy,
			What: fmt.Sprintf("stream %s used to store the relay's events, but %s: new events on %s may find no stream", orphan.Stream, fate, orphan.Pattern)})
	}
	return found
}

// judgeStreamsAnswer reports our streams that don't answer, such as one without a leader.
func judgeStreamsAnswer(ctx context.Context, f *facts.Set) (Result, error) {
	streams, err := f.Streams(ctx)
	var silent []*fault.Error
	for _, stream := range streams {
		if stream.Err != nil && !isDeniedByNATS(stream.Err) {
			silent = append(silent, describeSilence(stream.Name, stream.Err))
		}
	}
	return report(silent...).withNote("no stream is known to be down").asPassable(), err
}

func describeSilence(stream string, err error) *fault.Error {
	return &fault.Error{What: "stream " + stream + " doesn't answer: " + fault.Of(err).What, Remedy: startNATSServers}
}

// judgeRowSubjects takes a recent row as a sign of new events only if its stream exists. Otherwise judgeOurStreams knows whether
// the subject ever had a stream, and whether that was retired.
func judgeRowSubjects(routes facts.Routes, _ facts.Settings) Result {
	if pending := describeObstacle(routes.Samples, isPending); pending != nil {
		if len(routes.Names)+len(routes.Unreadable)+len(routes.Expected) == 0 {
			return reportAs(Fault, problem.StreamRefuses, pending)
		}
		return reportAs(Fault, problem.EventWaits, warnOfRestart(pending)).asPassable()
	}
	isHeldByStream := func(s facts.Sample) bool {
		return !s.Rows.IsParked && (s.Patterns != nil || errors.Is(s.Obstacle, route.ErrNoConsumer))
	}
	if held := describeObstacle(routes.Samples, isHeldByStream); held != nil {
		return report(held)
	}
	if recent := describeObstacle(routes.Samples, isAnyRow); recent != nil {
		return advise(recent)
	}
	return pass(allRowsHaveStream)
}

func warnOfRestart(f *fault.Error) *fault.Error {
	advised := *f
	advised.Remedy += "; " + fault.RestartRepeats
	return &advised
}

func isPending(s facts.Sample) bool { return s.Rows.IsPending }

func isAnyRow(facts.Sample) bool { return true }

// describeObstacle describes the first chosen subject whose events would wait, and names some others. It returns nil if there is none.
func describeObstacle(samples []facts.Sample, isChosen func(facts.Sample) bool) *fault.Error {
	const mostNamed = 5
	i := slices.IndexFunc(samples, func(s facts.Sample) bool { return s.Obstacle != nil && isChosen(s) })
	if i < 0 {
		return nil
	}
	first := samples[i]
	f := withRemedy(first.Obstacle, startNATSServers)
	f.What = fmt.Sprintf("events on %s, such as %s, can't be published: %s", quote.Subject(first.Rows.Subject), quote.Cut(first.Rows.ID), f.What)
	if errors.Is(first.Obstacle, route.ErrNoStream) {
		f.What += ", unless NATS maps or imports it"
	}
	var others []string
	for _, other := range samples {
		subject := quote.Subject(other.Rows.Subject)
		if other.Obstacle != nil && other.Rows.Subject != first.Rows.Subject && !slices.Contains(others, subject) {
			others = append(others, subject)
		}
	}
	if len(others) > mostNamed {
		others = append(others[:mostNamed], "and more")
	}
	if len(others) > 0 {
		f.What += " (nor can those on " + strings.Join(others, ", ") + ")"
	}
	return f
}

func judgeOtherOwner(ctx context.Context, f *facts.Set, stream sink.Description) (Result, error) {
	owner, err := f.Owner(ctx)
	system, slot := stream.Owner()
	if slot == "" || system == owner.SystemID && slot == f.Settings.Relay.Table.Slot {
		return pass("no other relay has created it"), err
	}
	return advise(&fault.Error{What: fmt.Sprintf("another relay has created it (slot %s of Postgres cluster %s)", slot, system),
		Remedy: "if that relay is in use, give it OUTBOX_STREAM_MODE=any, too"}), err
}
