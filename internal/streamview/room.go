package streamview

import (
	"context"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
)

// CountEvicted estimates how many unread messages the stream discards if it gets n more of its average size, and names the limit. A
// message is unread unless there are durable consumers, and all are known to be done with it.
func (s *Stream) CountEvicted(ctx context.Context, info jetstream.StreamInfo, n uint64) (unread uint64, limit string) {
	config, state := info.Config, info.State
	var evicted uint64
	exceed := func(name string, messages uint64, most int64) {
		if over := messages + n - min(messages+n, uint64(most)); most > 0 && over > evicted {
			evicted, limit = over, name
		}
	}
	if config.Discard == jetstream.DiscardOld {
		exceed("max_msgs", state.Msgs, config.MaxMsgs)
		if state.Bytes > 0 && config.MaxBytes > 0 {
			exceed("max_bytes", state.Msgs, max(1, int64(float64(config.MaxBytes)/float64(state.Bytes)*float64(state.Msgs))))
		}
	}
	if config.MaxMsgsPerSubject > 0 && !config.DiscardNewPerSubject {
		fullest := uint64(config.MaxMsgsPerSubject)
		if subjects := s.CountBySubject(ctx, info); subjects != nil {
			fullest = slices.Max(append(slices.Collect(maps.Values(subjects)), 0))
		}
		exceed("max_msgs_per_subject", fullest, config.MaxMsgsPerSubject)
	}
	if evicted == 0 {
		return 0, ""
	}
	return evicted - min(evicted, s.countRead(ctx, state)), limit
}

// countRead returns how many messages at the beginning of the stream all consumers are done with.
func (s *Stream) countRead(ctx context.Context, state jetstream.StreamState) uint64 {
	consumers, complete, _ := s.Consumers(ctx)
	if len(consumers) == 0 || !complete {
		return 0
	}
	floor := state.LastSeq
	for _, c := range consumers {
		if c.Missing || c.backlog() > 0 {
			floor = min(floor, c.AckFloor)
		}
	}
	unread := state.LastSeq - floor
	var details jetstream.StreamInfo
	if state.NumDeleted > 0 && state.NumDeleted <= maxListed && s.callJSON(ctx, "STREAM.INFO."+s.Name, map[string]bool{"deleted_details": true}, &details) == nil {
		unread -= uint64(len(slices.DeleteFunc(details.State.Deleted, func(sequence uint64) bool { return sequence <= floor || sequence > state.LastSeq })))
	}
	return state.Msgs - min(state.Msgs, unread)
}

// maxListed bounds the subjects or deleted sequences that NATS is asked to list.
const maxListed = 10_000

// CountBySubject returns how many messages each subject has; nil if there are too many subjects, or NATS doesn't say.
func (s *Stream) CountBySubject(ctx context.Context, info jetstream.StreamInfo) map[string]uint64 {
	var answer jetstream.StreamInfo
	if info.State.NumSubjects > maxListed || s.callJSON(ctx, "STREAM.INFO."+s.Name, map[string]string{"subjects_filter": AnySubject}, &answer) != nil {
		return nil
	}
	if answer.State.Subjects == nil {
		return map[string]uint64{}
	}
	return answer.State.Subjects
}
