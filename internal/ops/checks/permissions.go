package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/problem"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

var permissionChecks = []*Check{
	{Name: "may_publish", Scope: EachStatus, needs: []string{"connection"}, causes: []string{"stream", "stream_kind"}, judge: judgeMayPublish},
	{Name: "may_read", needs: []string{"stream"}, judge: withEachStream(judgeMayRead)},
}

// listPublishedSubjects returns the patterns of the subjects that the relay publishes on; none if only the rows know them.
func listPublishedSubjects(ctx context.Context, f *facts.Set) []string {
	given := strings.Fields(f.Settings.Sink().Stream.Subjects)
	if len(given) > 0 || f.Settings.UsesAnyStream() {
		return given
	}
	streams, err := f.Streams(ctx)
	if err != nil {
		return nil
	}
	return slices.Clone(streams[0].Description.Config.Subjects)
}

// adviseGrants gives a denial the permissions of the relay's user as its remedy.
func adviseGrants(ctx context.Context, f *facts.Set, denial error) *fault.Error {
	return &fault.Error{What: fault.Of(denial).What, Remedy: describeGrants(ctx, f), Cause: denial}
}

// describeGrants lists the permissions of the relay's user, in the notation of nats-server's configuration.
func describeGrants(ctx context.Context, f *facts.Set) string {
	config := f.Settings.Sink()
	publish := listPublishedSubjects(ctx, f)
	if len(publish) == 0 {
		publish = []string{"YOUR_SUBJECTS"}
	}
	for _, request := range listNeededRequests(f.Settings) {
		publish = append(publish, "$JS.API."+request)
		// A leaf node checks the subject with the domain, and a server of the domain checks the one without it.
		if config.Domain != "" {
			publish = append(publish, "$JS."+config.Domain+".API."+request)
		}
	}
	publish = append(publish, streamview.UserInfoSubject)
	return fmt.Sprintf(`permissions for the relay's user: { publish: { allow: ["%s"] }, subscribe: { allow: ["%s.>"] } }`,
		strings.Join(publish, `", "`), config.InboxPrefix)
}

// listNeededRequests returns the relay's requests to JetStream, without the prefix of the API.
func listNeededRequests(s facts.Settings) []string {
	if s.UsesAnyStream() {
		return []string{"STREAM.NAMES", "STREAM.INFO.*", "CONSUMER.LIST.*", "INFO"}
	}
	stream := s.Sink().Stream
	requests := []string{"STREAM.INFO." + stream.Name, "STREAM.MSG.GET." + stream.Name}
	if s.Sink().Domain != "" { // Behind a leaf node, the answer to STREAM.MSG.GET can cut the link.
		requests = append(requests, "DIRECT.GET."+stream.Name)
	}
	if stream.Create {
		requests = append(requests, "STREAM.CREATE."+stream.Name)
	}
	return append(requests, "CONSUMER.LIST."+stream.Name, "INFO")
}

// listRowSubjects returns the subjects on which the relay would send the sampled rows. A table that can't be read adds none.
func listRowSubjects(ctx context.Context, f *facts.Set, patterns []string) (withStream, withoutStream []streamview.RowSubject) {
	routes, _ := f.Routes(ctx)
	samples := routes.Samples
	if f.Settings.UsesOwnStream() {
		samples, _ = routeOwnSamples(ctx, f)
		samples = slices.DeleteFunc(samples, func(s facts.Sample) bool { return s.Obstacle != nil })
	}
	for _, s := range samples {
		row := streamview.RowSubject{Subject: s.Rows.Subject, Shape: route.ShapeOf(s.Rows.Subject, s.Patterns, patterns)}
		if s.Patterns == nil {
			withoutStream = append(withoutStream, row)
		} else {
			withStream = append(withStream, row)
		}
	}
	return withStream, withoutStream
}

func judgeMayPublish(ctx context.Context, f *facts.Set) (Result, error) {
	patterns := listPublishedSubjects(ctx, f)
	withStream, withoutStream := listRowSubjects(ctx, f, patterns)
	var allowed string
	err := f.AskNATS(ctx, func(ctx context.Context, client *sink.Client) (err error) {
		check := client.View().CheckPermissions
		if f.Settings.MayTrace {
			check = client.View().CheckPublish
		}
		allowed, err = check(ctx, patterns, func() []streamview.RowSubject { return slices.Concat(withStream, withoutStream) })
		return err
	})
	denial, isDenied := errors.AsType[*streamview.Denial](err)
	isDeniedRow := func(row streamview.RowSubject) bool { return isDenied && row.Subject == denial.Subject }
	switch {
	case err == nil:
		return pass("%s", allowed), nil
	case errors.Is(err, streamview.ErrUnchecked):
		return skip(err.Error()), nil
	case slices.ContainsFunc(withoutStream, isDeniedRow):
		// The server checks a subject after it has mapped it. Source: the state MSG_END_N in nats-server's server/parser.go.
		return advise(&fault.Error{What: denial.Error() + ", unless it maps that subject to another",
			Remedy: "let the relay's user publish on the subject that the stream has"}), nil
	case slices.ContainsFunc(withStream, isDeniedRow):
		return reportDenial(&fault.Error{What: denial.Error() + ", which rows have: one such event blocks the others",
			Remedy: "let the relay's user publish on " + cmp.Or(strings.Join(patterns, ", "), quote.Cut(denial.Subject)) + ": see its allow and deny lists"}), nil
	}
	return reportDenial(adviseGrants(ctx, f, err)), nil
}

// reportDenial returns a fault for doctor, which stands in for the relay. status may have a NATS user that only reads, so it has a notice.
func reportDenial(denial *fault.Error) Result {
	denial.What += " (checked as this command's NATS user)"
	return reportAs(Fault, problem.NotChecked, denial)
}

// judgeMayRead checks the permission for single messages. With any, only the commands and the page need it.
func judgeMayRead(ctx context.Context, f *facts.Set, stream sink.Description) (Result, error) {
	err := f.AskNATS(ctx, func(ctx context.Context, client *sink.Client) error { return client.TryRead(ctx, stream.Stream) })
	if err != nil && f.Settings.UsesOwnStream() {
		return report(adviseGrants(ctx, f, err)), nil
	}
	if denial, isDenied := errors.AsType[*sink.DeniedError](err); isDenied {
		return advise(&fault.Error{What: "the user may not read its messages: events are published, but show, the page's events and the search for stuck consumers fail",
			Remedy: "let the relay's user publish on " + denial.Subject + ", which also shows it the messages of other publishers"}), nil
	}
	return pass("messages, from the stream's leader"), err
}
