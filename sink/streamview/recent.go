package streamview

import (
	"context"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
)

// recentMessages is how many messages VisitRecent reads from the end of a stream, and for how many subjects it reads the last one.
const recentMessages = 200

// VisitRecent visits the stream's last messages, newest first, and in turns the last message of each subject, since busy
// publishers hide the others. It creates no consumer, visits no message twice, and ends when visit returns false.
func (s *Stream) VisitRecent(ctx context.Context, info jetstream.StreamInfo, visit func(*Message) bool) error {
	s = s.ProtectingLeafLink()
	s.createsNoConsumer = true
	subjects := slices.Sorted(maps.Keys(s.CountBySubject(ctx, info)))
	seen := map[uint64]bool{}
	var requests []query
	for i := range min(recentMessages, info.State.Msgs) {
		requests = append(requests, query{Sequence: info.State.LastSeq - i})
		if i < uint64(len(subjects)) {
			requests = append(requests, query{LastOf: subjects[i]})
		}
	}
	for _, request := range requests {
		m, err := s.getMessage(ctx, request)
		if err != nil || m != nil && !seen[m.Sequence] && !visit(m) {
			return err
		}
		if m != nil {
			seen[m.Sequence] = true
		}
	}
	return nil
}
