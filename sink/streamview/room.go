package streamview

import (
	"context"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
)

// CountEvicted estimates how many unread messages the stream discards if it gets n more of its average size, and names the limit. A
// message is unread unless there are durable consumers, and all are known to be done with it.
func (s *Stream) CountEvicted(ctx context.Context, info jetstream.StreamInfo, n uint64) (unread uint64, limit string) {
	config := info.Config
	state := info.State
	var evicted uint64
	exceed := func(name string, messages uint64, most int64) {
		if over := messages + n - min(messages+n, uint64(most)); most > 0 && over > evicted {
			evicted = over
			limit = name
		}
	}
	if config.Discard == jetstream.DiscardOld {
		exceed("max_msgs", state.Msgs, config.MaxMsgs)
		if state.Bytes > 0 && config.MaxBytes > 0 {
			exceed("max_bytes", state.Msgs, max(1, int64(float64(config.MaxBytes)/float64(state.Bytes)*float64(state.Msgs))))
		}
	}
	if evicted == 0 {
		return 0, ""
	}
	return evicted - min(evicted, s.countRead(ctx, info)), limit
}

// CountEvictedBySubject returns at most how many unread messages a stream with max_msgs_per_subject discards if it gets so many more on each
// subject. Unlike the other limits, that one removes the oldest messages of a subject, which can be the newest of the stream.
func (s *Stream) CountEvictedBySubject(ctx context.Context, info jetstream.StreamInfo, added map[string]uint64) (evicted uint64) {
	consumers, complete, _ := s.Consumers(ctx)
	limit := uint64(info.Config.MaxMsgsPerSubject)
	stored := s.CountBySubject(ctx, info)
	lookups := 0
	for subject, n := range added {
		unread := limit
		floor := uint64(0)
		if stored != nil {
			unread = stored[subject]
		}
		if complete && slices.ContainsFunc(consumers, func(c Consumer) bool { return c.Accepts(subject) }) {
			floor = findFloor(slices.DeleteFunc(slices.Clone(consumers), func(c Consumer) bool { return !c.Accepts(subject) }), info.State)
		}
		unread = min(unread, info.State.LastSeq-floor)
		if unread > 0 && unread+n > limit && lookups < maxListed {
			lookups++
			if m, err := s.ProtectingLeafLink().Next(ctx, floor+1, subject); m == nil && err == nil {
				unread = 0
			}
		}
		evicted += unread + n - min(unread+n, limit)
	}
	return evicted
}

// findFloor returns the sequence up to which all these consumers are done with their messages.
func findFloor(consumers []Consumer, state jetstream.StreamState) uint64 {
	floor := state.LastSeq
	for _, c := range consumers {
		if c.Missing || c.backlog() > 0 {
			floor = min(floor, c.AckFloor)
		}
	}
	return floor
}

// countRead returns how many messages at the beginning of the stream all consumers are done with.
func (s *Stream) countRead(ctx context.Context, info jetstream.StreamInfo) uint64 {
	state := info.State
	consumers, complete, _ := s.Consumers(ctx)
	if len(consumers) == 0 || !complete {
		return 0
	}
	floor := findFloor(consumers, state)
	unread := state.LastSeq - floor
	var details jetstream.StreamInfo
	isListable := state.NumDeleted > 0 && uint64(state.NumDeleted) <= min(maxListed, s.countListableHoles(info))
	if isListable && s.callJSON(ctx, "STREAM.INFO."+s.Name, map[string]bool{"deleted_details": true}, &details) == nil {
		unread -= uint64(len(slices.DeleteFunc(details.State.Deleted, func(sequence uint64) bool { return sequence <= floor || sequence > state.LastSeq })))
	}
	return state.Msgs - min(state.Msgs, unread)
}

// maxListed bounds the subjects or deleted sequences that NATS is asked to list.
const maxListed = 10_000

// canListSubjects reports whether the list of the stream's subjects is short, and can't cut a leaf node's link.
func (s *Stream) canListSubjects(info jetstream.StreamInfo) bool {
	state := info.State
	mostBytes := min(state.NumSubjects*maxSubjectBytes, state.Bytes)
	return state.NumSubjects <= maxListed && (!s.mayCrossLeaf(&info) || s.fitsInBase64(mostBytes))
}

// CountBySubject returns how many messages each subject has; nil if there are too many subjects, or NATS doesn't say.
func (s *Stream) CountBySubject(ctx context.Context, info jetstream.StreamInfo) map[string]uint64 {
	var answer jetstream.StreamInfo
	if !s.canListSubjects(info) || s.callJSON(ctx, "STREAM.INFO."+s.Name, map[string]string{"subjects_filter": AnySubject}, &answer) != nil {
		return nil
	}
	if answer.State.Subjects == nil {
		return map[string]uint64{}
	}
	return answer.State.Subjects
}
