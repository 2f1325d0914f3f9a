package streamview

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Limit names a setting by which a stream removes messages, whether or not consumers have handled them.
type Limit int

// NoLimit means that no limit is removing messages at present. The others stand for max_age, max_bytes, max_msgs and max_msgs_per_subject.
const (
	NoLimit Limit = iota
	AgeLimit
	SizeLimit
	CountLimit
	SubjectLimit
)

// Overrun says that a limit is removing messages, and that a consumer still needs the oldest ones.
type Overrun struct {
	Limit Limit
	// Sequence is that of the oldest message that the consumer needs.
	Sequence uint64
}

// recentTime is the threshold for a consumer that keeps up. Such a consumer was active within this time, and has no waiting message older
// than this.
const recentTime = 5 * time.Second

// FindOverrun returns an Overrun if a limit of the stream is removing messages that the consumer needs, and otherwise nil. The caller must
// have fetched info before the consumer's state. For a consumer that is clearly safe, it sends no request to NATS.
func (s *Stream) FindOverrun(ctx context.Context, info jetstream.StreamInfo, c Consumer) (*Overrun, error) {
	if c.Missing || c.backlog() == 0 {
		return nil, nil
	}
	limit := findRemovingLimit(info, c.hasLostUndelivered(info))
	if limit == NoLimit {
		return nil, nil
	}
	// With a limit of n per subject, a consumer can lose a message only if at least n messages are waiting for it.
	if limit == SubjectLimit && c.backlog() < uint64(info.Config.MaxMsgsPerSubject) {
		return nil, nil
	}
	// A limit per subject also removes messages from the middle of the stream.
	hasLostMessages := c.hasLostUndelivered(info) && limit == SubjectLimit
	firstNeeded := c.info.Delivered.Stream + 1
	if c.Unacknowledged > 0 {
		firstNeeded = c.AckFloor + 1
	}
	if !hasLostMessages && !isAmongOldest(firstNeeded, info.State) {
		return nil, nil
	}
	oldest, err := s.findOldest(ctx, info, c)
	if err != nil || oldest == nil {
		return nil, err
	}
	isRecent := func(t time.Time) bool { return c.info.TimeStamp.Sub(t) < recentTime }
	keepsUp := isRecent(oldest.Stored) && c.LastActivity != nil && isRecent(*c.LastActivity) && !c.hasLostUndelivered(info)
	isSafe := !isAmongOldest(oldest.Sequence, info.State) || limit == AgeLimit && !isNearlyExpired(oldest.Stored, info)
	if !hasLostMessages && (keepsUp || isSafe) {
		return nil, nil
	}
	return &Overrun{Limit: limit, Sequence: oldest.Sequence}, nil
}

// findRemovingLimit returns a limit that removes the stream's messages at present, or soon will. hasLostMessages says that a consumer
// never got some that are gone.
func findRemovingLimit(info jetstream.StreamInfo, hasLostMessages bool) Limit {
	config := info.Config
	state := info.State
	if state.Msgs == 0 {
		return NoLimit
	}
	// Only with LimitsPolicy do missing messages mean that a limit has removed them. In other streams, an ack removes a message.
	hasRemoved := config.Retention == jetstream.LimitsPolicy && state.LastSeq-FirstSequence(config) >= state.Msgs
	isAtLimit := func(used uint64, limit int64, perMessage uint64) bool {
		if config.Discard == jetstream.DiscardOld {
			return limit > 0 && used >= uint64(limit-limit/10)
		}
		// A stream with the discard policy "new" removes messages only when somebody lowers its limit. Afterwards it is full. A
		// stream that fills up after a purge looks the same. We therefore blame the limit only if the consumer has lost messages.
		// Messages differ in size, so the stream counts as full if two average ones wouldn't fit.
		return limit > 0 && hasRemoved && hasLostMessages && used+2*perMessage > uint64(limit)
	}
	switch {
	case isAtLimit(state.Bytes, config.MaxBytes, state.Bytes/state.Msgs):
		return SizeLimit
	case isAtLimit(state.Msgs, config.MaxMsgs, 1):
		return CountLimit
	case isNearlyExpired(state.FirstTime, info):
		return AgeLimit
	case config.MaxMsgsPerSubject > 0 && !config.DiscardNewPerSubject && (hasRemoved || state.Msgs >= uint64(config.MaxMsgsPerSubject)*state.NumSubjects):
		return SubjectLimit
	}
	return NoLimit
}

// isNearlyExpired reports whether a message has reached nine tenths of the stream's age limit.
func isNearlyExpired(stored time.Time, info jetstream.StreamInfo) bool {
	maxAge := info.Config.MaxAge
	return maxAge > 0 && info.TimeStamp.Sub(stored) >= maxAge-maxAge/10
}

// isAmongOldest reports whether a sequence is in the first tenth of the stream, or before it.
func isAmongOldest(sequence uint64, state jetstream.StreamState) bool {
	return sequence <= state.FirstSeq+(state.LastSeq-state.FirstSeq)/10
}

// hasLostUndelivered reports whether the stream has removed messages that the consumer never got. That shows as fewer pending messages
// than there are sequences after the consumer's position. A filter has the same effect, so the result is false for a consumer with one.
func (c Consumer) hasLostUndelivered(info jetstream.StreamInfo) bool {
	return c.Filters()[0] == AnySubject && info.State.LastSeq > c.info.Delivered.Stream+c.Pending
}
