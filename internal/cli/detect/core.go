package detect

// This file is for a poller that publishes on core NATS, where no stream keeps its messages.

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const defaultStream = "EVENTS"

// lacksJetStream reports whether NATS has answered, and has no JetStream for this user.
func (s *survey) lacksJetStream() bool {
	return errors.Is(s.natsErr, nats.ErrNoResponders) || errors.Is(s.natsErr, jetstream.ErrJetStreamNotEnabled) ||
		errors.Is(s.natsErr, jetstream.ErrJetStreamNotEnabledForAccount)
}

func (s *survey) hasStreamNamed(name string) bool {
	return slices.ContainsFunc(s.streams, func(st *stream) bool { return st.Config.Name == name })
}

// readCoreTopics returns the values of the topic column, if rows are published and NATS has no stream for any of them.
func (s *survey) readCoreTopics(ctx context.Context, topic *column) ([]string, error) {
	knowsStreams := s.user.Given(natsVariable) != "" && (s.natsErr == nil || s.lacksJetStream())
	hasStream := len(s.pairs) > 0 || len(s.relays) > 0 || s.hasStreamNamed(s.user.Given(streamVariable))
	if topic == nil || !knowsStreams || hasStream || !s.mayHavePublished(ctx) {
		return nil, nil
	}
	rows, err := s.table.readRows(ctx, s.conn, []*column{topic}, "select distinct "+topic.SQL+"::text from "+s.table.from())
	topics := listValues(rows, topic)
	if slices.ContainsFunc(topics, func(subject string) bool { return s.findStream(subject) != nil }) {
		return nil, err
	}
	return topics, err
}

// mayHavePublished is false if the table would show a published row, and has none.
func (s *survey) mayHavePublished(ctx context.Context) bool {
	m := s.mapping()
	return !m.HasMarker() || s.user.Given(afterVariable) == "delete" || s.hasRow(ctx, m.Marker()+" = 'published'")
}

// plainSubject matches a subject that a stream can list as it is.
var plainSubject = regexp.MustCompile(`^[[:alnum:]][\w:/-]*(\.[\w:/-]+)*$`)

// guessNewStream returns the subjects and the name of the stream for a subject that is a column. It proposes no wildcard, since that
// could match the subject of a request.
func (s *survey) guessNewStream(topics []string) (subjects, name guess) {
	const mostTopics = 50 // more are likely to have ids in them
	if len(topics) == 0 && s.user.Given(streamVariable) != "" {
		return guess{}, guess{}
	}
	subjects.question = "Which subjects does the stream have, such as orders.>,billing.>? A row with another subject is parked."
	if len(topics) == 0 {
		return subjects, guess{}
	}
	if len(topics) <= mostTopics && len(filter(topics, plainSubject.MatchString)) == len(topics) {
		subjects.value = strings.Join(topics, ",")
		subjects.reason = "the rows have these topics, and no stream has"
	}
	if s.hasStreamNamed(defaultStream) {
		name.question = "Which name shall the new stream for the rows' topics have? " + defaultStream + " is taken."
	}
	return subjects, name
}

func (s *survey) warnOfCoreSubscribers() {
	step := "Add each topic that is still to come to " + subjectsVariable + ", or its rows are parked"
	if s.usesAnyStream() {
		step = "Create a stream for them, since the relay creates none with " + modeVariable + "=any"
	}
	s.warn("no stream has the rows' topics, so your poller seems to use core NATS. %s. Plain subscribers keep working, and can get repeats. "+
		"The stream must not take a subject on which somebody answers requests", step)
}
