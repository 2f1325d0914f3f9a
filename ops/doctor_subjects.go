package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/internal/streamview"
	"outbox-relay/outbox"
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

// checkMayPublish checks that the NATS user may publish on the subjects of the rows.
func (e *examination) checkMayPublish(ctx context.Context, samples []routedSample) {
	const name = "may_publish"
	patterns := e.publishedSubjects()
	usesAnyStream := e.newAdmin().usesAnyStream()
	var rows, withoutStream []streamview.RowSubject
	for _, sample := range samples {
		row := streamview.RowSubject{Subject: sample.Subject, Shape: route.ShapeOf(sample.Subject, sample.patterns, patterns)}
		switch {
		case usesAnyStream && sample.stream == "":
			withoutStream = append(withoutStream, row)
		case usesAnyStream, sample.obstacle == nil:
			rows = append(rows, row)
		}
	}
	allowed, err := e.client.View().CheckPublish(ctx, patterns, func() []streamview.RowSubject { return slices.Concat(rows, withoutStream) })
	denial, isDenied := errors.AsType[*streamview.Denial](err)
	isDeniedRow := func(row streamview.RowSubject) bool { return isDenied && row.Subject == denial.Subject }
	switch {
	case err == nil:
		e.ok(name, "%s", allowed)
	case errors.Is(err, streamview.ErrUnchecked):
		e.skip(err.Error(), name)
	case slices.ContainsFunc(withoutStream, isDeniedRow):
		// The server checks a subject after it has mapped it. Source: the state MSG_END_N in nats-server's server/parser.go.
		e.warn(name, &fault.Error{What: denial.Error() + ", unless it maps that subject to another",
			Remedy: "let the relay's user publish on the subject that the stream has"})
	case slices.ContainsFunc(rows, isDeniedRow):
		e.add(name, stateFault, &fault.Error{What: denial.Error() + ", which rows have: one such event blocks the others",
			Remedy: "let the relay's user publish on " + cmp.Or(strings.Join(patterns, ", "), quote.Cut(denial.Subject)) + ": see its allow and deny lists"})
	default:
		e.add(name, stateFault, e.grantNATS(err))
	}
}
