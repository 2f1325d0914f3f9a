package streamview

import (
	"context"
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
}

// loops reports whether the consumer gets its oldest messages again and again. JetStream counts deliveries, so those since
// the ack floor that exceed the stream's messages since then are redeliveries. With a filter, that is a lower bound.
func (c Consumer) loops() bool {
	delivered, floor := c.info.Delivered, c.info.AckFloor
	redeliveries := int64(delivered.Consumer-floor.Consumer) - int64(delivered.Stream-floor.Stream)
	return c.Redelivered > 0 && c.Unacknowledged > 0 && redeliveries >= int64(loopAfter*c.Redelivered)
}

// FindStuck returns where the consumer is stuck, or nil. Progress is an ack, unless the consumer loops. All times are by
// the clock of NATS.
func (s *Stream) FindStuck(ctx context.Context, c Consumer) (*Stuck, error) {
	if c.Missing || c.backlog() == 0 {
		return nil, nil
	}
	since, progress, next := c.info.Created, c.info.AckFloor.Last, c.AckFloor+1
	if c.info.Config.AckPolicy == jetstream.AckNonePolicy {
		progress = c.info.Delivered.Last
	}
	if progress != nil && !c.loops() {
		since = *progress
	}
	if c.info.TimeStamp.Sub(since) < StuckAfter {
		return nil, nil
	}
	if c.Unacknowledged == 0 {
		next = c.info.Delivered.Stream + 1
	}
	var oldest *Stuck
	for _, filter := range c.filters() {
		m, err := s.Next(ctx, next, filter)
		if err != nil {
			return nil, err
		}
		if m != nil && (oldest == nil || m.Sequence < oldest.Sequence) {
			oldest = &Stuck{Sequence: m.Sequence, ID: m.EventID(), Since: m.Stored, Loops: c.loops(), Paused: c.info.Paused}
		}
	}
	if oldest == nil || c.info.TimeStamp.Sub(oldest.Since) < StuckAfter {
		return nil, nil
	}
	if since.After(oldest.Since) {
		oldest.Since = since
	}
	return oldest, nil
}
