package sink

import (
	"context"
	"slices"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/sink/keyed"
	"outbox-relay/sink/message"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// surveyEvery is how often known streams are read again, to notice deleted consumers. Until the relay notices, a stream with
// interest retention drops the events that were meant for such a consumer.
const surveyEvery = 5 * time.Second

// lookUpStreams looks up the streams of the events that wait in s.window. Once per surveyEvery, it also reads all known streams again.
func (s *anySender) lookUpStreams(ctx context.Context) error {
	conn := s.client.wire.live.Load()
	if conn == nil {
		return nil
	}
	s.maxPayload.Store(int64(s.client.maxPayload()))
	var questions []keyed.Question
	s.do(func(w *keyed.Window) { questions = w.ListQuestions(time.Now()) })
	lookup := s.client.View().NewLookup()
	s.probeUninspectedStreams(ctx, conn)
	for _, q := range questions {
		s.answerQuestion(ctx, conn, lookup, q)
		if !s.isStillOn(ctx, conn) {
			return nil
		}
	}
	s.surveyStreams(ctx, conn, lookup)
	return nil
}

// isStillOn reports whether answers from this connection are valid. After a disconnect they aren't, since NATS may have restarted.
func (s *anySender) isStillOn(ctx context.Context, conn *wireConn) bool {
	return ctx.Err() == nil && conn.life.Err() == nil && s.client.wire.live.Load() == conn
}

func (s *anySender) answerQuestion(ctx context.Context, conn *wireConn, lookup *streamview.Lookup, q keyed.Question) {
	result, candidates := s.finder.answer(ctx, lookup, q)
	for i := range result.Readings {
		s.inspectStream(ctx, conn, &result.Readings[i])
	}
	result.Readings = append(candidates, result.Readings...)
	if s.isStillOn(ctx, conn) {
		s.do(func(w *keyed.Window) {
			now := time.Now()
			s.reportAnswers(now, w.Resolve(q, result, now)...)
		})
	}
}

func (s *anySender) surveyStreams(ctx context.Context, conn *wireConn, lookup *streamview.Lookup) {
	var streams []*route.Stream
	s.do(func(w *keyed.Window) { streams = w.Streams() })
	s.finder.warnOfUnreadable(streams)
	if time.Since(s.surveyedAt) < surveyEvery {
		return
	}
	for _, known := range streams {
		reading := s.finder.readStream(ctx, lookup, known.Name)
		if s.inspections.has(known.Name) {
			s.inspectStream(ctx, conn, &reading)
		}
		if !s.isStillOn(ctx, conn) {
			return
		}
		s.do(func(w *keyed.Window) { w.UpdateStream(reading) })
	}
	s.surveyedAt = time.Now()
}

// othersCheck caches whether at least one of the outbox's subjects has a stream.
type othersCheck struct {
	at         time.Time
	haveStream bool
}

// othersCheckValid is how long the relay caches whether any of the outbox's subjects has a stream. Without the cache, it would
// query Postgres and NATS for each event that it parks for lacking a stream.
const othersCheckValid = 5 * time.Second

// othersHaveStream reports whether at least one of the outbox's subjects has a stream in NATS. It returns false if that can't be found out.
func (s *anySender) othersHaveStream(ctx context.Context) bool {
	if time.Since(s.others.at) < othersCheckValid {
		return s.others.haveStream
	}
	patterns := s.client.config.Stream.patterns()
	// If each row supplies its whole subject in a column, no patterns are configured. Use the subjects of recent rows instead.
	// Add the subjects of every stream that has acknowledged an event.
	if len(patterns) == 0 {
		patterns, _ = s.listener.RecentSubjects(ctx)
		s.do(func(w *keyed.Window) {
			for _, known := range w.Streams() {
				if w.HasAcknowledged(known.Name) {
					patterns = append(patterns, known.Subjects...)
				}
			}
		})
	}
	var hasMappedStream bool
	s.do(func(w *keyed.Window) { hasMappedStream = w.HasMappedStream() })
	lookup := s.client.View().NewLookup()
	s.others.haveStream = hasMappedStream || slices.ContainsFunc(patterns, func(pattern string) bool {
		names, _ := lookup.ListNames(ctx, pattern)
		return len(names) > 0
	})
	s.others.at = time.Now()
	return s.others.haveStream
}

// Fits returns nil if the event could be published now.
//
// For a parked event, it also asks NATS whether a stream would accept the message. A hopeless retry must not begin, since all
// other events would wait behind it.
func (s *anySender) Fits(e *event.Event) error {
	b := s.newBuilder()
	limit := int(s.maxPayload.Load())
	if err := b.Build(e, limit); err != nil || string(e.Status) != "failed" || e.Run != "" {
		return err
	}
	subject := string(b.Subject())
	var mappings []route.Mapping
	s.do(func(w *keyed.Window) { mappings = w.ListMappings(b.MakePattern(subject)) })
	streams, err := s.client.View().NewLookup().FindStreams(context.Background(), subject, mappings)
	// Don't reject the event just because the relay can't read the stream's settings. Publishing may still work.
	if err != nil && !route.IsUnreadable(err) {
		return message.Rejectf("%s", err)
	}
	for _, stream := range streams {
		if err := stream.Check(subject); err != nil {
			return message.Rejectf("%s", err)
		}
		if stream.Unreadable == nil && !stream.AllowsTTL {
			b.AllowsTTL = false
		}
		if stream.MaxMsgSize > 0 {
			limit = min(limit, stream.MaxMsgSize)
		}
	}
	return b.Build(e, limit)
}
