package detect

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/config"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/route"
)

const (
	natsVariable     = "OUTBOX_NATS_URL"
	modeVariable     = "OUTBOX_STREAM_MODE"
	consumerVariable = "OUTBOX_ON_NO_CONSUMER"
	streamVariable   = "OUTBOX_STREAM"
	subjectsVariable = "OUTBOX_STREAM_SUBJECTS"
)

func (s *survey) usesAnyStream() bool { return strings.EqualFold(s.valueOf(modeVariable), "any") }

// findStream returns the stream that has the subject; nil if there is none.
func (s *survey) findStream(subject string) *stream {
	return append(filter(s.streams, func(st *stream) bool { return st.has(subject) }), nil)[0]
}

func listStreams(streams []*stream) string {
	var names []string
	for _, st := range streams {
		names = append(names, st.Config.Name)
	}
	return strings.Join(names, ", ")
}

// chooseStreams decides the mode and the stream for the rows' subjects. Invented subjects aren't among these: they get the default stream.
// topics are those that a poller has published without a stream. isTemplateKnown says that the template is from the user or from NATS.
func (s *survey) chooseStreams(template string, subjects, topics []string, isTemplateKnown bool) {
	_, pattern, _ := config.ParseSubject(template)
	targets := filter(s.streams, func(st *stream) bool {
		isGiven := s.user.Given(streamVariable) == st.Config.Name && pattern == ">" || isTemplateKnown && st.has(pattern)
		return slices.ContainsFunc(subjects, st.has) || len(subjects) == 0 && isGiven
	})
	var mode, name guess
	var sign string
	obstacle := findOwnObstacle(targets, pattern)
	if len(targets) > 0 {
		name = guess{value: targets[0].Config.Name, reason: "it has the rows' subjects"}
		sign = s.findOtherPublisher(targets[0], pattern, subjects)
	}
	const recorded = "the relay's checkpoint has it"
	switch used := s.relays; {
	case len(used) > 0 && used[0].Stream == route.AnyStream:
		mode = guess{value: "any", reason: recorded}
	case len(used) > 0:
		name = guess{value: used[0].Stream, reason: recorded}
	case obstacle != "":
		mode = guess{value: "any", reason: obstacle}
	case sign != "":
		mode = guess{value: "own", reason: "it repeats nothing, and keeps commit order", optional: true,
			question: "Others seem to publish there: " + sign + ". If they do, answer any; otherwise own. With any, " + s.describeAnyCosts() + "."}
	}
	if strings.EqualFold(s.chooseValue(modeVariable, mode), "any") { // which ignores the other variables of the stream
		s.warn("with %s=any, %s", modeVariable, s.describeAnyCosts())
		s.chooseOnNoConsumer(targets)
		return
	}
	var patterns guess
	if pattern == ">" && name.value == "" {
		patterns, name = s.guessNewStream(topics)
	}
	s.chooseValue(subjectsVariable, patterns)
	switch chosen := s.chooseValue(streamVariable, name); {
	case obstacle != "":
		s.warn("%s, so the relay can't publish them all with a stream of its own: %s", obstacle, route.SetAny)
	case len(targets) > 0 && chosen != listStreams(targets):
		s.warn("the rows' subjects are in stream %s, and %s is %s", listStreams(targets), streamVariable, chosen)
	case sign != "":
		s.warn("the stream may have other publishers: %s. They would slow the relay down, or stop it, and plain subscribers would get repeats. "+
			"If there are any, %s", sign, route.SetAny)
	}
}

// chooseOnNoConsumer asks what becomes of events that a stream with interest retention would drop.
func (s *survey) chooseOnNoConsumer(targets []*stream) {
	byInterest := listStreams(filter(targets, func(st *stream) bool { return st.Config.Retention == jetstream.InterestPolicy }))
	var g guess
	if byInterest != "" {
		g = guess{value: "wait", reason: "no event is dropped before its consumer exists", optional: true, check: checkOnNoConsumer,
			question: "Stream " + byInterest + " has interest retention, so it drops an event that no consumer wants. " +
				"Shall the relay wait for a consumer, which soon stops all events, or publish as a poller does: wait or publish?"}
	}
	if strings.EqualFold(s.chooseValue(consumerVariable, g), "wait") && byInterest != "" {
		s.warn("stream %s has interest retention: an event that no consumer wants waits, and soon stops all others. If you have such events, %s",
			byInterest, route.SetPublish)
	}
}

func checkOnNoConsumer(answer string) error {
	if answer != "wait" && answer != "publish" {
		return errors.New("answer wait or publish")
	}
	return nil
}

// findOwnObstacle returns why the relay can't have the rows' streams as its own; empty if it can.
func findOwnObstacle(targets []*stream, pattern string) string {
	switch {
	case len(targets) == 0:
	case len(targets) > 1:
		return "the rows go to several streams: " + listStreams(targets)
	case targets[0].Faults.First() != nil:
		return "the mode own refuses the rows' stream (" + fault.Of(targets[0].Faults.First()).What + ")"
	case pattern != ">" && !targets[0].has(pattern):
		return "the rows go to stream " + listStreams(targets) + ", which has only some subjects of " + pattern
	}
	return ""
}

// findOtherPublisher returns a sign of one; empty if there is none. It quotes nothing of a message without a pair.
func (s *survey) findOtherPublisher(st *stream, pattern string, subjects []string) string {
	ours := subjects
	if pattern != ">" {
		ours = []string{pattern}
	}
	for _, theirs := range st.Config.Subjects {
		if !slices.ContainsFunc(ours, func(subject string) bool { return route.Overlaps(theirs, subject) }) && len(ours) > 0 {
			return fmt.Sprintf("stream %s also has the subject %s, which no row has", st.Config.Name, theirs)
		}
	}
	pairs := filter(s.pairs, func(m *message) bool { return m.stream == st })
	foreign := filter(st.messages, func(m *message) bool {
		if len(pairs) == 0 || s.user.Given(afterVariable) == "delete" || s.hasSeveralTables() {
			return !route.Overlaps(st.transform(pattern), m.Subject)
		}
		return m.row == nil && !m.hasKnownPayload && (m.Sequence > pairs[0].Sequence || !slices.Contains(subjects, m.Subject))
	})
	if len(foreign) > 0 {
		return fmt.Sprintf("stream %s has recent messages that no row explains (%d)", st.Config.Name, len(foreign))
	}
	return ""
}

func (s *survey) describeAnyCosts() string {
	order := "the table has no aggregate id (" + aggregateIDVariable + "), so the relay sends one event per round trip. " +
		"If that is too slow, " + route.AdviseAggregateID(true)
	if c := s.columnOf(aggregateIDVariable); c != nil {
		order = "only events with the same " + c.SQL + " keep their order"
	}
	return "an event can repeat, such as after a long outage; Nats-Msg-Id is a digest, and the row's id is in Outbox-Id; and " + order
}
