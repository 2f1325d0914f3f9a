package detect

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/config"
	"outbox-relay/internal/postgres"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// Limits of the look at NATS.
const (
	natsTimeout  = 9 * time.Second // with the closing of the connection, less than ten
	messageBytes = 64 << 20
)

// stream is what NATS has shown of a stream.
type stream struct {
	sink.Description
	filters    []string // of its consumers
	messages   []*message
	maxPayload int // of the server
}

func (st *stream) has(subject string) bool { return route.MatchesAny(st.Config.Subjects, subject) }

// transform returns the subject with which the stream stores a message.
func (st *stream) transform(subject string) string {
	if t := st.Config.SubjectTransform; t != nil {
		return route.Transform{Source: t.Source, Destination: t.Destination}.Apply(subject)
	}
	return subject
}

// findPairs reads the streams, and then the rows, so that each message's row is there. A failure at NATS is only a warning.
func (s *survey) findPairs(ctx context.Context) (err error) {
	if s.user.Given(natsVariable) == "" {
		return nil
	}
	s.readNATS(ctx)
	if s.lacksJetStream() {
		s.warn("NATS has no JetStream for this user, and the relay needs it: enable it on the server, and for the account")
	} else if s.natsErr != nil {
		s.warn("init couldn't read everything in NATS: %s. It needs a user that may list streams and consumers, and get messages", s.natsErr)
	}
	if _, isDenied := errors.AsType[*sink.DeniedError](s.natsErr); isDenied && len(s.streams) == 0 {
		s.warn("%s", route.PublishOnly)
	}
	messages := s.listOriginals()
	if len(s.streams) > 0 {
		s.rows, err = s.table.readRecentRows(ctx, s.conn, messages)
	}
	payloads := slices.Concat(payloadCandidates(s.table.Columns), filter(s.table.Columns, func(c *column) bool { return s.roles[c] == payloadVariable }))
	s.pairs, s.copies = pairUp(messages, s.rows, s.table.idCandidates(), payloads)
	s.separateTakenStreams()
	return err
}

// readNATS sets s.streams and s.natsErr, if the user has named a NATS server.
func (s *survey) readNATS(ctx context.Context) {
	if s.user.Given(natsVariable) == "" {
		return
	}
	owner := sink.StreamConfig{Slot: s.slot}
	// Some hosts revoke this function. The relay's own stream then looks like another relay's, unless there is a checkpoint.
	owner.SystemID, _ = postgres.Value[string](ctx, s.conn, `select system_identifier::text from pg_catalog.pg_control_system()`)
	s.natsErr = s.readStreams(ctx, owner)
}

// listOriginals returns the messages that can be a poller's.
func (s *survey) listOriginals() (messages []*message) {
	for _, st := range s.streams {
		messages = append(messages, filter(st.messages, (*message).isOriginal)...)
	}
	return messages
}

// readStreams reads all streams side by side. It keeps what it has read before an error, and returns the first.
func (s *survey) readStreams(ctx context.Context, owner sink.StreamConfig) error {
	ctx, cancel := context.WithTimeout(ctx, natsTimeout)
	defer cancel()
	server, err := config.LoadNATS()
	if err != nil {
		return err
	}
	client, err := sink.Connect(ctx, server, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer client.Close()
	names, err := client.Takers(ctx, streamview.AnySubject)
	if given := s.user.Given(streamVariable); err != nil && given != "" {
		names = []string{given}
	}
	names = filter(names, func(name string) bool { return !strings.HasPrefix(name, "KV_") && !strings.HasPrefix(name, "OBJ_") })
	var reading errgroup.Group
	view := client.View()
	for _, name := range slices.Sorted(slices.Values(names)) {
		st := &stream{maxPayload: int(client.Server().MaxPayload)}
		owner := owner
		s.streams = append(s.streams, st)
		owner.Name = name
		reading.Go(func() (err error) {
			st.Description, err = client.Describe(ctx, owner)
			if err != nil || s.table == nil { // a table that doesn't exist yet has no messages
				return err
			}
			return st.readContent(ctx, view.Named(name), messageBytes/len(names))
		})
	}
	err = cmp.Or(err, reading.Wait())
	s.streams = filter(s.streams, func(st *stream) bool { return st.Config.Name != "" })
	return err
}

// readContent reads the consumers' filters, and recent messages until they fill room bytes.
func (st *stream) readContent(ctx context.Context, view *streamview.Stream, room int) error {
	info, err := view.Info(ctx)
	if info.State.Consumers > 0 {
		st.filters, err = view.ListFilters(ctx)
	}
	return cmp.Or(view.VisitRecent(ctx, info, func(m *streamview.Message) bool {
		st.messages = append(st.messages, &message{Message: m, stream: st, members: parseMembers(m.Payload)})
		room -= len(m.Payload)
		return room > 0
	}), err)
}
