package streamview

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Limit names a setting by which a stream removes messages, whether or not consumers have handled them.
type Limit int

// These are the limits. NoLimit is for a stream that removes nothing at present.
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

// recentTime is how young a message and a consumer's last activity must be to show that the consumer keeps up.
const recentTime = 5 * time.Second

// FindOverrun returns nil unless the consumer is about to lose messages to a limit, or has lost some. info must have been read before
// the consumer. It asks NATS only if their figures suggest an overrun.
func (s *Stream) FindOverrun(ctx context.Context, info jetstream.StreamInfo, c Consumer) (*Overrun, error) {
	limit := findRemovingLimit(info)
	if limit == NoLimit || c.Missing || c.backlog() == 0 {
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

// findRemovingLimit returns a limit that removes the stream's messages at present, or soon will.
func findRemovingLimit(info jetstream.StreamInfo) Limit {
	config := info.Config
	state := info.State
	if state.Msgs == 0 {
		return NoLimit
	}
	// With work queue or interest retention, acks remove messages, too.
	hasRemoved := config.Retention == jetstream.LimitsPolicy && state.LastSeq-FirstSequence(config) >= state.Msgs
	isAtLimit := func(used uint64, limit int64, perMessage uint64) bool {
		if config.Discard == jetstream.DiscardOld {
			return limit > 0 && used >= uint64(limit-limit/10)
		}
		// Such a stream removes messages only when somebody lowers its limit, and is full afterwards.
		return limit > 0 && hasRemoved && used+2*perMessage > uint64(limit)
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

// hasLostUndelivered reports whether more sequences follow the consumer's position than messages wait for it. With a filter, that
// proves nothing, so it is false.
func (c Consumer) hasLostUndelivered(info jetstream.StreamInfo) bool {
	return c.Filters()[0] == AnySubject && info.State.LastSeq > c.info.Delivered.Stream+c.Pending
}
