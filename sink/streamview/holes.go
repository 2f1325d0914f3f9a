package streamview

import (
	"context"

	"github.com/nats-io/nats.go/jetstream"
)

// MayHaveHole reports whether a stream's state allows a hole at the sequence: the stream counts fewer messages than it has
// sequences, and retention can't have removed that one.
func MayHaveHole(info jetstream.StreamInfo, sequence uint64) bool {
	state := info.State
	return state.Msgs <= state.LastSeq-state.FirstSeq && sequence <= state.LastSeq && !mayHaveRemoved(info, sequence)
}

// ReplacesMessages reports whether a new message can remove an older one of any age, by a limit per subject or a rollup.
func ReplacesMessages(config jetstream.StreamConfig) bool {
	return config.MaxMsgsPerSubject > 0 || config.AllowRollup
}

// FindHole returns the first sequence of the run of missing messages that ends at last, whose message the caller has found
// missing. It returns 0 if last is beyond the stream's end, or retention may have removed its message.
//
// If only the search for the run's beginning fails, FindHole returns last together with the error.
//
// A power cut can lose a stream's newest messages, and leave its index intact. The result can't be told from messages
// that somebody has deleted. Source: the use of prior.LastSeq in nats-server's server/filestore.go.
func (s *Stream) FindHole(ctx context.Context, last uint64) (first uint64, _ error) {
	info, err := s.Info(ctx)
	if err != nil || last > info.State.LastSeq || mayHaveRemoved(info, last) {
		return 0, err
	}
	// This comes before the search, during which the relay may publish later messages.
	if ReplacesMessages(info.Config) && info.State.LastSeq > last {
		if later, err := s.Next(ctx, last, AnySubject); err != nil || later != nil {
			return 0, err
		}
	}
	info.State.LastSeq = last
	first, err = s.Bisect(ctx, info.State, func(m *Message) bool { return m.Sequence <= last })
	if err != nil {
		return last, err
	}
	// Messages may have expired during the search.
	info, err = s.Info(ctx)
	if first > last || err == nil && mayHaveRemoved(info, last) {
		return 0, nil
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
		m, err := s.getMessage(ctx, query{LastOf: filter})
		if err != nil {
			return nil, err
		}
		if m != nil && (last == nil || m.Sequence > last.Sequence) {
			last = m
		}
	}
	return last, nil
}
