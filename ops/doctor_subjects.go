package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/outbox"
	"outbox-relay/sink"
)

// sampleOwnSubjects returns the subjects of pending and recent rows, with what becomes of them in the relay's own stream, which needn't exist yet.
func (e *examination) sampleOwnSubjects(ctx context.Context) (ours ourStreams) {
	if e.sql == nil || !e.table {
		return ourStreams{err: &fault.Error{What: "see the checks of Postgres"}}
	}
	admin := e.newAdmin()
	admin.onlyReads, admin.inspects = true, true
	var samples []rowread.SubjectSample
	ours.err = admin.useAndRetry(ctx, outbox.CensusSettings(), func(conn *pgx.Conn) (err error) {
		samples, err = rowread.SampleSubjects(ctx, conn, admin.Table, admin.Sink.Message)
		return err
	})
	name, patterns := admin.Sink.Stream.Name, strings.Fields(admin.Sink.Stream.Subjects)
	if e.stream != nil {
		patterns = e.stream.Config.Subjects
	}
	for _, sample := range samples {
		routed := routedSample{SubjectSample: sample, patterns: patterns}
		if len(patterns) > 0 && !route.MatchesAny(patterns, sample.Subject) {
			routed.obstacle = &fault.Error{What: fmt.Sprintf("stream %s takes only %s", name, strings.Join(patterns, ", ")),
				Remedy: "check OUTBOX_SUBJECT, OUTBOX_STREAM and OUTBOX_STREAM_SUBJECTS; if the rows go to several streams, " + route.SetAny}
		}
		ours.samples = append(ours.samples, routed)
	}
	return ours
}

// checkRowSubjects reports rows that no stream would take, as a fault if they are pending.
func (e *examination) checkRowSubjects(name string, ours ourStreams) {
	switch pending, recent := ours.findObstacle(true), ours.findObstacle(false); {
	case pending != nil:
		e.add(name, stateFault, pending)
	case recent != nil:
		e.warn(name, recent)
	case ours.err != nil:
		e.skip("the rows can't be read: "+fault.Of(ours.err).What, name)
	default:
		e.ok(name, "no recent or pending row lacks a stream")
	}
}

// checkMayPublish sends messages that every stream refuses: one for each shape of the rows' subjects or, without rows, for each pattern.
// It awaits the refusals unless stream is route.AnyStream.
func (e *examination) checkMayPublish(ctx context.Context, stream string, samples []routedSample) {
	patterns := e.publishedSubjects()
	subjects := map[string]string{} // by their shape
	for _, sample := range slices.Backward(samples) {
		if sample.obstacle == nil || e.newAdmin().usesAnyStream() {
			subjects[route.ShapeOf(sample.Subject, sample.patterns, patterns)] = sample.Subject
		}
	}
	if len(subjects) == 0 {
		for _, pattern := range patterns {
			subjects[pattern] = pattern
		}
	}
	shapes := slices.Sorted(maps.Keys(subjects))
	for _, shape := range shapes {
		err := e.client.TryPublish(ctx, sink.StreamConfig{Name: stream, Subjects: shape})
		if denial, ok := errors.AsType[*sink.DeniedError](err); ok && subjects[shape] != shape && route.Overlaps(shape, denial.Subject) {
			e.add("may_publish", stateFault, &fault.Error{
				What:   fmt.Sprintf("NATS denies publishing on subjects like %s, which rows have: one such event blocks the others", quote.Cut(subjects[shape])),
				Remedy: "let the relay's user publish on " + cmp.Or(strings.Join(patterns, ", "), shape)})
			return
		}
		if err != nil {
			e.add("may_publish", stateFault, e.grantNATS(err))
			return
		}
	}
	tried, untried := slices.DeleteFunc(slices.Clone(shapes), route.IsLiteral), ""
	if i := slices.IndexFunc(shapes, route.IsLiteral); i >= 0 {
		untried = "not tried on " + quote.Cut(shapes[i]) + ", whose subscribers would take a test message for an event"
	}
	if len(tried) == 0 {
		e.skip(cmp.Or(untried, "no row shows the subjects"), "may_publish")
		return
	}
	e.ok("may_publish", "on %s; %s", quote.Cut(strings.Join(tried, ", ")), cmp.Or(untried, "test message rejected, as expected"))
}
