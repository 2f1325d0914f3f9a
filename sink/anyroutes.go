package sink

import (
	"context"
	"slices"
	"time"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/streamview"
	"outbox-relay/outbox/event"
	"outbox-relay/sink/internal/keyed"
)

// surveyEvery is how often the streams are read again. One with interest retention drops the events of a consumer that was deleted since.
const surveyEvery = 5 * time.Second

// lookUpStreams answers the window's questions, and then reads its streams again if that is due.
func (s *anySender) lookUpStreams(ctx context.Context) error {
	if !s.client.Connected() {
		return nil
	}
	s.maxPayload.Store(int64(s.client.maxPayload()))
	var questions []keyed.Question
	var streams []*route.Stream
	s.do(func(w *keyed.Window) { questions, streams = w.ListQuestions(time.Now()), w.Streams() })
	lookup, conn := s.client.View().NewLookup(), s.client.wire.live.Load()
	for _, q := range questions {
		stream, err := answerQuestion(ctx, lookup, q)
		if ctx.Err() != nil || s.client.wire.live.Load() != conn { // the lookup's answers may be from before a restart of NATS
			return nil
		}
		now := time.Now()
		s.do(func(w *keyed.Window) { s.reportStored(w.Resolve(q, stream, err, now), now) })
	}
	s.surveyStreams(ctx, lookup, streams)
	return nil
}

func answerQuestion(ctx context.Context, lookup *streamview.Lookup, q keyed.Question) (*route.Stream, error) {
	if q.Stream != "" {
		return lookup.ReadStream(ctx, q.Stream)
	}
	return lookup.FindStream(ctx, q.Subject)
}

// surveyStreams reads the streams again if that is due. One that can't be read keeps its settings, unless its filters decide.
func (s *anySender) surveyStreams(ctx context.Context, lookup *streamview.Lookup, streams []*route.Stream) {
	if time.Since(s.surveyedAt) < surveyEvery {
		return
	}
	for _, known := range streams {
		if stream, err := lookup.ReadStream(ctx, known.Name); err == nil || known.NeedsInterest || stream.NeedsInterest {
			s.do(func(w *keyed.Window) { w.UpdateStream(stream) })
		}
	}
	s.surveyedAt = time.Now()
}

// othersCheck is the latest result of othersHaveStream.
type othersCheck struct {
	at         time.Time
	haveStream bool
}

// othersCheckValid spares the table and NATS while many events are parked.
const othersCheckValid = 5 * time.Second

// othersHaveStream reports whether NATS has a stream for any subject of the outbox. It is false if that can't be found out.
func (s *anySender) othersHaveStream(ctx context.Context) bool {
	if time.Since(s.others.at) < othersCheckValid {
		return s.others.haveStream
	}
	patterns := s.client.config.Stream.patterns()
	if len(patterns) == 0 { // a column has the whole subject
		patterns, _ = s.listener.RecentSubjects(ctx)
		s.do(func(w *keyed.Window) {
			for _, known := range w.Streams() {
				patterns = append(patterns, known.Subjects...)
			}
		})
	}
	lookup := s.client.View().NewLookup()
	s.others.haveStream = slices.ContainsFunc(patterns, func(pattern string) bool {
		names, _ := lookup.ListNames(ctx, pattern)
		return len(names) > 0
	})
	s.others.at = time.Now()
	return s.others.haveStream
}

// Fits asks NATS about a parked row, since all events would wait for its retry. Each request has a timeout of its own.
func (s *anySender) Fits(e *event.Event) error {
	b, limit := s.newBuilder(), int(s.maxPayload.Load())
	if err := b.build(e, limit); err != nil || string(e.Status) != "failed" || e.Run != "" {
		return err
	}
	stream, err := s.client.View().NewLookup().FindStream(context.Background(), string(b.subject))
	if err == nil {
		err = stream.Check(string(b.subject))
	}
	if err != nil {
		return rejected("%s", err)
	}
	if b.expires = stream.AllowsTTL; stream.MaxMsgSize > 0 {
		limit = min(limit, stream.MaxMsgSize)
	}
	return b.build(e, limit)
}
