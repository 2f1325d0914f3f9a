package streamview

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// StuckAfter is how long a consumer may make no progress while a message waits for it.
const StuckAfter = time.Minute

// loopAfter is how often messages must have been redelivered before acks of later ones no longer count as progress.
const loopAfter = 10

// Stuck is the message at which a consumer has made no progress for StuckAfter.
type Stuck struct {
	Sequence uint64    `json:"sequence"`
	ID       string    `json:"id"`     // of its event; empty if it has none
	Since    time.Time `json:"since"`  // the consumer's last progress, or when the message was stored, if that was later
	Loops    bool      `json:"loops"`  // the consumer gets it again and again
	Paused   bool      `json:"paused"` // somebody has paused the consumer
	// AcknowledgesOthers says that the consumer keeps acknowledging later messages, as one with concurrency does.
	AcknowledgesOthers bool `json:"acknowledges_others"`
	// InboxID is the id by which an inbox knows the event.
	InboxID string `json:"-"`
	// IsSought says that the message has the origin of Stream.OfOrigin.
	IsSought bool `json:"-"`
	// MaxAge is the stream's age limit, or 0 if it has none. It counts from Stored, the time at which the message was stored.
	MaxAge time.Duration `json:"-"`
	Stored time.Time     `json:"-"`
}

// Sightings has the times at which consumers were first seen at their oldest message, where their info doesn't say since when they are there.
// The keys name consumer and message.
type Sightings struct {
	Earlier map[string]time.Time // may be nil
	Present map[string]time.Time // FindStuck adds those that still hold, or are new
}

func formatSighting(c Consumer, sequence uint64) string {
	return fmt.Sprintf("%+q %+q %d", c.Stream, c.Name, sequence)
}

func (s Sightings) note(c Consumer, sequence uint64) time.Time {
	key := formatSighting(c, sequence)
	s.Present[key] = cmp.Or(s.Earlier[key], c.info.TimeStamp)
	return s.Present[key]
}

// noteLoop reports whether the consumer loops at a message. It remembers that, since the redeliveries can't be counted any more once the
// consumer has acknowledged many later messages.
func (s Sightings) noteLoop(c Consumer, sequence uint64, loops func() bool) bool {
	key := formatSighting(c, sequence) + " loops"
	if s.Earlier[key].IsZero() && !loops() {
		return false
	}
	s.Present[key] = cmp.Or(s.Earlier[key], c.info.TimeStamp)
	return true
}

// lastProgress returns the time of the consumer's last ack, or else of its creation; zero if the server has forgotten it. The server keeps the
// times of acks and deliveries only in memory.
//
// Source for this file: infoWithSnapAndReply and processAckMsg in server/consumer.go of nats-server 2.10.27 and 2.15.3.
func (c Consumer) lastProgress() time.Time {
	last := c.info.AckFloor.Last
	if c.info.Config.AckPolicy == jetstream.AckNonePolicy {
		last = c.info.Delivered.Last
	}
	switch {
	case last != nil:
		return *last
	case c.info.Delivered.Consumer == uint64(c.Unacknowledged): // every delivery still waits for its ack
		return c.info.Created
	}
	return time.Time{}
}

// isOld reports whether a time is at least StuckAfter before the consumer's info was read.
func (c Consumer) isOld(t time.Time) bool { return c.info.TimeStamp.Sub(t) >= StuckAfter }

func (c Consumer) mayLoop() bool { return c.Redelivered > 0 && c.Unacknowledged > 0 }

// MayBeStuck is false if the consumer's info alone shows that it isn't stuck.
func (c Consumer) MayBeStuck() bool {
	return !c.Missing && c.backlog() > 0 && c.isOld(c.info.Created) && (c.isOld(c.lastProgress()) || c.mayLoop())
}

// FindStuck returns where the consumer is stuck, or nil. Progress is an ack, unless the consumer loops. All times are by
// the clock of NATS. info must have been read after the consumer.
func (s *Stream) FindStuck(ctx context.Context, info jetstream.StreamInfo, c Consumer, sightings Sightings) (*Stuck, error) {
	if !c.MayBeStuck() {
		return nil, nil
	}
	s = s.ProtectingLeafLink()
	since := c.lastProgress()
	mayLoop := c.mayLoop()
	oldest, err := s.findOldest(ctx, info, c)
	if err != nil || oldest == nil {
		return nil, err
	}
	hasNeverAcknowledged := since.IsZero() && c.info.AckFloor.Consumer == 0 && s.hasReceivedAtMost(ctx, info, c, oldest.Sequence, int64(c.Unacknowledged))
	if hasNeverAcknowledged {
		since = c.info.Created
	} else if since.IsZero() {
		since = sightings.note(c, oldest.Sequence)
	}
	if !c.isOld(oldest.Stored) {
		return nil, nil
	}
	// If the consumer has acknowledged no message with a higher sequence than oldest, its last ack moved the ack floor.
	// That is progress, even with many redeliveries.
	if mayLoop && !c.isOld(since) && s.hasReceivedAtMost(ctx, info, c, oldest.Sequence, int64(c.Unacknowledged)) {
		return nil, nil
	}
	loops := mayLoop && sightings.noteLoop(c, oldest.Sequence, func() bool { return s.loops(ctx, info, c, oldest.Sequence) })
	if loops {
		since = c.info.Created
	} else if mayLoop && !c.isOld(since) { // where deliveries can't be counted, the time for as many shows the same
		ackWait := slices.Max(append([]time.Duration{c.info.Config.AckWait}, c.info.Config.BackOff...))
		if seen := sightings.note(c, oldest.Sequence); c.info.TimeStamp.Sub(seen) >= loopAfter*ackWait {
			since = seen
		}
	}
	if !c.isOld(since) {
		return nil, nil
	}
	since = slices.MaxFunc([]time.Time{since, oldest.Stored}, time.Time.Compare)
	return &Stuck{Sequence: oldest.Sequence, ID: oldest.EventID(), Since: since, Loops: loops, Paused: c.info.Paused, IsSought: s.IsSought(oldest),
		AcknowledgesOthers: !c.isOld(c.lastProgress()), InboxID: cmp.Or(oldest.Header.Get("ce-id"), oldest.EventID()),
		MaxAge: info.Config.MaxAge, Stored: oldest.Stored}, nil
}

// findOldest returns the first message that the consumer isn't done with, or nil. Until the first ack, the floor can be before its start.
func (s *Stream) findOldest(ctx context.Context, info jetstream.StreamInfo, c Consumer) (oldest *Message, err error) {
	var start uint64
	switch config := c.info.Config; {
	case c.Unacknowledged == 0:
		start = c.info.Delivered.Stream + 1
	case c.info.AckFloor.Consumer > 0, config.DeliverPolicy == jetstream.DeliverAllPolicy, config.OptStartSeq > 0:
		start = config.OptStartSeq
	default: // with the policies "last", the message that it is stuck at can be older than this one
		start, err = s.SequenceAt(ctx, info.State, *cmp.Or(config.OptStartTime, &c.info.Created))
		start = min(start, c.info.Delivered.Stream)
	}
	for _, filter := range c.Filters() {
		m, unread := s.Next(ctx, max(start, c.AckFloor+1), filter)
		err = cmp.Or(err, unread)
		if m != nil && (oldest == nil || m.Sequence < oldest.Sequence) {
			oldest = m
		}
	}
	return oldest, err
}

// Bounds of the work for one consumer with a filter, whose messages are read one by one.
const (
	maxCountedMessages = 1000
	maxCountingTime    = 2 * time.Second
)

// loops reports whether the consumer is known to get messages again and again. JetStream counts deliveries. The deliveries
// since the ack floor, minus the distinct messages since then, are redeliveries.
func (s *Stream) loops(ctx context.Context, info jetstream.StreamInfo, c Consumer, oldest uint64) bool {
	deliveries := int64(c.info.Delivered.Consumer - c.info.AckFloor.Consumer)
	return s.hasReceivedAtMost(ctx, info, c, oldest, deliveries-int64(loopAfter*c.Redelivered))
}

// hasReceivedAtMost reports whether the consumer is known to have received at most limit distinct messages, starting at the sequence
// oldest. With a filter, they can be counted only while the stream has them all.
func (s *Stream) hasReceivedAtMost(ctx context.Context, info jetstream.StreamInfo, c Consumer, oldest uint64, limit int64) bool {
	last := c.info.Delivered.Stream
	if limit >= max(1, int64(last-oldest)+1) {
		return true
	}
	hasAll := info.Config.Retention == jetstream.LimitsPolicy && info.State.NumDeleted == 0
	if !hasAll || limit > maxCountedMessages || c.Filters()[0] == AnySubject {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, maxCountingTime)
	defer cancel()
	for _, filter := range c.Filters() {
		for next := oldest; next <= last && limit >= 0; limit-- {
			m, err := s.Next(ctx, next, filter)
			if err != nil {
				return false
			}
			if m == nil || m.Sequence > last {
				break
			}
			next = m.Sequence + 1
		}
	}
	return limit >= 0
}
