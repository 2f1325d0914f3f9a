package streamview

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"
)

// HasHoles reports whether a stream counts fewer messages than there are sequences from its first message to its end.
func HasHoles(state jetstream.StreamState) bool {
	return state.Msgs > 0 && state.Msgs <= state.LastSeq-state.FirstSeq
}

// FindHole returns the first sequence of the run of missing messages that ends at last. It returns 0 if that message
// exists, is beyond the stream's last sequence, or may have been removed by retention.
//
// A power cut can lose a stream's newest messages, and leave its index intact. The result can't be told from messages
// that somebody has deleted. Source: the use of prior.LastSeq in nats-server's server/filestore.go.
func (s *Stream) FindHole(ctx context.Context, last uint64) (first uint64, _ error) {
	info, err := s.Info(ctx)
	if err != nil || last > info.State.LastSeq || mayHaveRemoved(info, last) {
		return 0, err
	}
	info.State.LastSeq = last
	first, err = s.Bisect(ctx, info.State, func(m *Message) bool { return m.Sequence <= last })
	if err != nil || first > last {
		return 0, err
	}
	// A limit per subject and a rollup remove a message only for a later one.
	if info.Config.MaxMsgsPerSubject > 0 || info.Config.AllowRollup {
		if later, err := s.Next(ctx, last, AnySubject); err != nil || later != nil {
			return 0, err
		}
	}
	// Messages may have expired during the search.
	info, err = s.Info(ctx)
	if err != nil || mayHaveRemoved(info, last) {
		return 0, err
	}
	return first, nil
}

// mayHaveRemoved reports whether a consumer, a lifetime, a limit or a purge can explain that a message is missing. The last two
// remove the oldest messages first.
func mayHaveRemoved(info jetstream.StreamInfo, sequence uint64) bool {
	return info.Config.Retention != jetstream.LimitsPolicy || info.Config.AllowMsgTTL || sequence < info.State.FirstSeq || info.State.Msgs == 0
}

// Last returns the newest message that matches one of the filters, or nil.
func (s *Stream) Last(ctx context.Context, filters ...string) (last *Message, _ error) {
	for _, filter := range filters {
		m, err := s.getMessage(ctx, map[string]any{"last_by_subj": filter})
		if err != nil {
			return nil, err
		}
		if m != nil && (last == nil || m.Sequence > last.Sequence) {
			last = m
		}
	}
	return last, nil
}
