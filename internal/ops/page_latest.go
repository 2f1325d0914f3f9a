package ops

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/ops/locate"
	"outbox-relay/internal/relay"
	"outbox-relay/sink/streamview"
)

// Limits of what the list of the latest events can cost NATS.
const (
	latestListed  = 8
	latestScanned = 24          // messages at the stream's end, which may be other publishers'
	latestFresh   = time.Second // NATS is asked no more often, however many look
	latestPayload = 200         // bytes that are shown
)

// latest is the list of the newest events. It comes from the stream, so publishing does nothing for it.
type latest struct {
	created  time.Time             // of the stream
	last     uint64                // the stream's last sequence
	messages []*streamview.Message // oldest first
	err      error                 // why the list is out of date
}

func newLatestCache(admin Admin) *cache[latest] {
	byStream := map[string]latest{}
	return newCache(func(ctx context.Context) (latest, time.Duration) {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), streamTimeout) // others wait for this answer, too
		defer cancel()
		var all latest
		all.err = admin.useEachStream(ctx, func(stream *streamview.Stream) error {
			l := byStream[stream.Name]
			err := l.readNew(ctx, stream.ProtectingLeafLink().Keeping(latestPayload))
			byStream[stream.Name] = l
			all.last = max(all.last, l.last)
			all.messages = append(all.messages, l.messages...)
			return err
		})
		slices.SortStableFunc(all.messages, func(a, b *streamview.Message) int { return a.Stored.Compare(b.Stored) })
		all.messages = all.messages[max(0, len(all.messages)-latestListed):]
		if errors.Is(all.err, streamview.ErrDenied) { // the NATS server logs each denial
			return all, time.Minute
		}
		return all, latestFresh
	})
}

// readNew adds the messages that have come since the last look. It only appends, so earlier copies of l stay valid.
func (l *latest) readNew(ctx context.Context, stream *streamview.Stream) error {
	info, err := stream.Info(ctx)
	if err != nil {
		return err
	}
	last := info.State.LastSeq
	if !info.Created.Equal(l.created) || last < l.last {
		l.created = info.Created
		l.last = 0
		l.messages = nil
	}
	err = stream.Scan(ctx, info.Config, max(l.last, last-min(last, latestScanned))+1, last, func(m *streamview.Message) error {
		if _, isEvent := m.Position(); isEvent && stream.IsSought(m) {
			l.messages = append(l.messages[max(0, len(l.messages)+1-latestListed):], m)
		}
		l.last = m.Sequence
		return nil
	})
	if err == nil {
		l.last = last
	}
	return err
}

// latestAnswer is the answer of /api/latest.
type latestAnswer struct {
	Events []latestEvent `json:"events"`        // newest first
	Last   uint64        `json:"last_sequence"` // of the stream; the highest, if there are several
	Hidden bool          `json:"hidden"`        // as in searchAnswer
}

type latestEvent struct {
	ID       string    `json:"id"`
	Sequence uint64    `json:"sequence"`
	Subject  string    `json:"subject"`
	StoredAt time.Time `json:"stored_at"`
	Payload  string    `json:"payload,omitempty"` // its beginning
}

func (s *Server) listLatest(_ http.ResponseWriter, r *http.Request) (any, error) {
	hidden, err := s.hidesContent(r)
	if err != nil {
		return nil, err
	}
	if now := s.Relay.Status(); !now.NATS && now.State != relay.Standby { // don't compete with it for a connection
		return nil, refusal(http.StatusServiceUnavailable, "the relay is not connected to NATS")
	}
	list := s.latest.get(r.Context())
	answer := latestAnswer{Events: []latestEvent{}, Last: list.last, Hidden: hidden}
	for _, m := range slices.Backward(list.messages) {
		e := latestEvent{ID: m.EventID(), Sequence: m.Sequence, Subject: m.Subject, StoredAt: m.Stored.UTC()}
		if hidden {
			e.Subject = locate.HideSubject(s.Admin.Sink.Message, m.Subject, m.Header.Get("ce-subject"))
		} else {
			e.Payload = strings.ToValidUTF8(string(m.Payload[:min(len(m.Payload), latestPayload)]), "\ufffd")
			if len(m.Payload) > latestPayload {
				e.Payload += "…"
			}
		}
		answer.Events = append(answer.Events, e)
	}
	return answer, list.err
}
