package checks

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// ownStreamChecks find out whether a start would accept the relay's own stream.
var ownStreamChecks = onlyWith(facts.Settings.UsesOwnStream, []*Check{
	{Name: "stream", Scope: EachStatus, Kind: problem.StreamRefuses, needs: []string{"connection"}, unread: streamUnread, judge: judgeOwnStream},
	{Name: "stream_kind", Scope: EachStatus, Kind: problem.StreamRefuses, needs: []string{"stream"}, judge: withOwnStream(judgeStreamKind)},
	{Name: "stream_subjects", Scope: EachStatus, Kind: problem.StreamRefuses, needs: []string{"stream"}, judge: withOwnStream(judgeStreamSubjects)},
	{Name: "stream_owner", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"stream"}, causes: []string{"postgres.checkpoint"},
		unread: startUnread, judge: withNamedStream(judgeStreamOwner)},
	{Name: "stream_republish", needs: []string{"stream"}, judge: withOwnStream(judgeRepublish)},
	{Name: "stream_checkpoint", Scope: EachStatus, Kind: problem.StreamMismatch, causes: []string{"stream_owner"},
		needs: []string{"stream_kind", "stream_subjects", "postgres.migrations"}, judge: judgeStreamCheckpoint},
	{Name: "row_subjects", needs: []string{"connection", "postgres.migrations"}, causes: []string{"stream", "stream_kind", "stream_subjects"},
		judge: judgeOwnRowSubjects},
})

const noStream = "no stream to check"

func onlyWith(applies func(facts.Settings) bool, all []*Check) []*Check {
	for _, c := range all {
		c.applies = applies
	}
	return all
}

func judgeOwnStream(ctx context.Context, f *facts.Set) (Result, error) {
	streams, err := f.Streams(ctx)
	if err != nil {
		return Result{}, err
	}
	stream := streams[0]
	switch {
	case isDeniedByNATS(stream.Err):
		denial := adviseGrants(ctx, f, stream.Err)
		denial.Remedy += "; " + route.PublishOnly
		return Result{}, denial
	case errors.Is(stream.Err, sink.ErrNoStream):
		return judgeMissingStream(ctx, f)
	}
	if warning := findForgottenMode(ctx, f); warning != nil {
		return advise(warning), stream.Err
	}
	return pass("%s, last sequence %d", stream.Name, stream.Description.Stream.Last), stream.Err
}

// findForgottenMode returns the warning that a start would log, or nil. Other checks report a failure of Postgres.
func findForgottenMode(ctx context.Context, f *facts.Set) *fault.Error {
	progress, _ := f.Progress(ctx)
	recorded, err := f.Record(ctx)
	if err != nil {
		return nil
	}
	return recorded.WarnOfForgottenMode(progress.Checkpoint, f.Settings.Sink().Stream)
}

// judgeMissingStream passes if the first run can create the stream.
func judgeMissingStream(ctx context.Context, f *facts.Set) (Result, error) {
	owner, err := f.Owner(ctx)
	if err != nil {
		return Result{}, err
	}
	missing := &fault.Error{What: "stream " + owner.Name + " does not exist", Cause: sink.ErrNoStream}
	start, _ := f.Start(ctx) // without Postgres, this counts as a first run
	_, refusal := recovery.Decide(start)
	forgotten := provenance.CheckForgottenMode(start.Checkpoint, owner)
	switch cp := start.Checkpoint; {
	case forgotten != nil:
		return reportAs(Fault, problem.StartRefused, forgotten), nil
	case refusal != nil && provenance.NeedsStream(cp) && cp.Stream != owner.Name:
		return reportAs(Fault, problem.StreamMismatch, fault.Of(refusal)), nil
	case provenance.NeedsStream(cp):
		lost := fault.Of(f.Examination.ExplainStream(missing, true))
		if own, _ := f.Report(ctx); own.State == relay.Starting {
			lost.Remedy = fault.AwaitStream
		}
		return reportAs(Fault, problem.StreamMismatch, lost), nil
	case !owner.Create:
		return report(fault.Of(f.Examination.ExplainStream(missing, false))), nil
	}
	err = f.AskNATS(ctx, func(ctx context.Context, client *sink.Client) error { return client.TryCreate(ctx, owner) })
	if isDeniedByNATS(err) {
		return Result{}, adviseGrants(ctx, f, err)
	}
	result, err := sortError(err, "%s does not exist: the first run creates it", owner.Name)
	return result.withObstacle(noStream), err
}

func judgeStreamKind(_ context.Context, _ *facts.Set, stream sink.Description) (Result, error) {
	storage := strings.ToLower(stream.Config.Storage.String())
	return reportRefusal(stream.Faults.Kind, "%s storage, and no setting that adds other messages", storage), nil
}

func judgeStreamSubjects(_ context.Context, _ *facts.Set, stream sink.Description) (Result, error) {
	return reportRefusal(stream.Faults.Subjects, "%s", strings.Join(stream.Config.Subjects, ", ")), nil
}

func judgeStreamOwner(ctx context.Context, f *facts.Set, stream sink.Description) (Result, error) {
	owner, err := f.Owner(ctx)
	if err != nil || owner.SystemID == "" {
		return skip("the owner can't be checked without Postgres"), err
	}
	start, _ := f.Start(ctx) // before migrate, this is a first run
	if stream.Owned || stream.Faults.Owner != nil {
		return reportRefusal(f.Examination.ExplainStream(stream.Faults.Owner, provenance.NeedsStream(start.Checkpoint)), "created by this relay"), nil
	}
	var last *window.Message
	err = f.AskNATS(ctx, func(ctx context.Context, client *sink.Client) (err error) {
		last, err = client.LastWithOrigin(ctx, stream.Stream)
		return err
	})
	switch {
	case err != nil:
		return skip("the stream's metadata names no relay, and its messages can't be read: see may_read"), nil
	case last == nil && stream.Stream.Last > 0 && !provenance.NeedsStream(start.Checkpoint): // a poller's, before the switch
		return pass("as far as its metadata and last messages show, no relay has published there yet"), nil
	case last == nil:
		return advise(&fault.Error{What: "neither the stream's metadata nor its last messages name a relay: a second outbox could publish there",
			Remedy: "if no other relay uses the stream, reserve it as a NATS administrator: " + owner.OwnCommand(), Shell: owner.OwnCommand()}), nil
	case last.Origin == owner.Origin():
		return pass("its metadata names no relay; its last event is this relay's"), nil
	case start.Checkpoint == nil || start.Checkpoint.Stream == route.AnyStream:
		if err := f.Examination.CheckStreamUnused(ctx, stream.Stream); err != nil {
			return sortError(err, "")
		}
	}
	return advise(&fault.Error{What: fmt.Sprintf("the stream's last event, message %d, is from another outbox", last.Sequence),
		Remedy: "if that outbox is still in use, give each outbox its own stream; or, on both relays, " + route.SetAny}), nil
}

// variablePart finds the first part of a republish destination that depends on the message.
var variablePart = regexp.MustCompile(`\{\{|\$\d`)

// judgeRepublish warns of copies of the events that another stream would take. A copy has all headers of its event, so the
// other stream refuses it unless it has just the sequence that the relay expects of its own.
func judgeRepublish(ctx context.Context, f *facts.Set, stream sink.Description) (Result, error) {
	republish := stream.Config.RePublish
	if republish == nil {
		return pass("off"), nil
	}
	pattern := republish.Destination
	if at := variablePart.FindStringIndex(pattern); at != nil {
		pattern = pattern[:strings.LastIndex(pattern[:at[0]], ".")+1] + ">"
	}
	var takers []string
	err := f.AskNATS(ctx, func(ctx context.Context, client *sink.Client) (err error) {
		takers, err = client.Takers(ctx, pattern)
		return err
	})
	takers = slices.DeleteFunc(takers, func(name string) bool { return name == stream.Config.Name })
	who := "stream " + strings.Join(takers, ", ")
	switch {
	case err != nil:
		who = "any stream that captures these subjects (the user may not list streams)"
	case len(takers) == 0:
		return pass("to %s, which no stream captures", republish.Destination), nil
	}
	return advise(&fault.Error{
		What: fmt.Sprintf("to %s: %s silently loses events, since a copy has the header Nats-Expected-Last-Sequence", republish.Destination, who),
		Remedy: fmt.Sprintf("remove the subjects from it, and add %s as a source instead: then JetStream removes that header; or %s",
			stream.Config.Name, route.SetAny)}), nil
}

// judgeStreamCheckpoint reports only what the stream adds to the decision of a start.
func judgeStreamCheckpoint(ctx context.Context, f *facts.Set) (Result, error) {
	start, err := f.Start(ctx)
	if err != nil || start.Checkpoint == nil {
		return skip("no checkpoint to compare the stream with"), nil
	}
	if _, refusal := decideInPostgres(start); refusal != nil {
		return skip("postgres.checkpoint has failed"), nil
	}
	start, err = f.StartWithStream(ctx)
	if errors.Is(err, sink.ErrOwner) {
		return report(fault.Of(err)), nil
	}
	if err != nil {
		return Result{}, err
	}
	plan, refusal := recovery.Decide(start)
	if refusal == nil && plan.Forgotten != "" {
		return report(&fault.Error{What: plan.Forgotten}), nil
	}
	if refusal == nil && hasGoneMessagesOfOtherEvents(ctx, f, *start.Checkpoint) {
		return report(fault.Of(tableset.RefuseOtherEvents(plan.Left != 0))), nil
	}
	return reportRefusal(refusal, "the stream has, or had, the checkpoint's message"), nil
}

// hasGoneMessagesOfOtherEvents reports whether a relay with another marker has crashed, and its first unrecorded message is gone.
// Other checks report the errors.
func hasGoneMessagesOfOtherEvents(ctx context.Context, f *facts.Set, cp record.Checkpoint) bool {
	if recovery.StoppedCleanly(cp) || f.HasRunningRelay(ctx) {
		return false
	}
	earlier, _ := facts.AskTables(ctx, f, tableset.ReadEarlier)
	progress, _ := f.Progress(ctx)
	streams, _ := f.Streams(ctx)
	return earlier.Change.Events && progress.Batch == nil && len(streams) > 0 && streams[0].Description.Stream.First > cp.Sequence+1
}

// routeOwnSamples compares the rows' subjects with the relay's own stream, which needn't exist yet.
func routeOwnSamples(ctx context.Context, f *facts.Set) (samples []facts.Sample, _ error) {
	config := f.Settings.Sink().Stream
	patterns := strings.Fields(config.Subjects)
	if streams, err := f.Streams(ctx); err == nil && streams[0].Err == nil {
		patterns = streams[0].Description.Config.Subjects
	}
	found, err := f.Samples(ctx)
	for _, rows := range found {
		sample := facts.Sample{Rows: rows, Patterns: patterns}
		if len(patterns) > 0 && !route.MatchesAny(patterns, rows.Subject) {
			sample.Obstacle = &fault.Error{What: fmt.Sprintf("stream %s takes only %s", config.Name, strings.Join(patterns, ", ")),
				Remedy: "check OUTBOX_SUBJECT, OUTBOX_STREAM and OUTBOX_STREAM_SUBJECTS; if the rows go to several streams, " + route.SetAny}
		}
		samples = append(samples, sample)
	}
	return samples, err
}

func judgeOwnRowSubjects(ctx context.Context, f *facts.Set) (Result, error) {
	samples, err := routeOwnSamples(ctx, f)
	if pending := describeObstacle(samples, isPending); pending != nil {
		return report(pending), nil
	}
	if recent := describeObstacle(samples, isAnyRow); recent != nil {
		return advise(recent), nil
	}
	return pass(allRowsHaveStream), err
}
