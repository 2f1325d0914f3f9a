package streamview

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// maxLagTime limits one call of Measure.
const maxLagTime = 2 * time.Second

// LagMeter finds the age of each consumer's oldest unhandled message. It reads that message only if the consumer has a backlog, and has
// moved since the last call. The zero value is ready. It is not safe for concurrent use.
type LagMeter struct {
	// stored maps formatPosition's result to the time at which the consumer's oldest message was stored.
	stored map[string]time.Time
}

// Measure sets the consumers' field LagSeconds. After an error, it stays nil for those that would need another request.
func (l *LagMeter) Measure(ctx context.Context, view *Stream, consumers []Consumer) {
	ctx, cancel := context.WithTimeout(ctx, maxLagTime)
	defer cancel()
	earlier := l.stored
	l.stored = map[string]time.Time{}
	infos := map[string]jetstream.StreamInfo{}
	var err error
	for i, c := range consumers {
		if c.Missing {
			continue
		}
		if c.backlog() == 0 {
			consumers[i].LagSeconds = new(0.0)
			continue
		}
		stored, isKnown := earlier[c.formatPosition()]
		if !isKnown && err == nil {
			stored, err = view.Named(c.Stream).ProtectingLeafLink().readOldestTime(ctx, infos, c)
			isKnown = err == nil
			if errors.Is(err, ErrMayCutLink) { // Another stream may be readable.
				err = nil
			}
		}
		if isKnown {
			l.stored[c.formatPosition()] = stored
			consumers[i].LagSeconds = new(max(c.info.TimeStamp.Sub(stored), 0).Round(time.Millisecond).Seconds())
		}
	}
}

// formatPosition returns a text that changes when the consumer's oldest unhandled message may have changed.
func (c Consumer) formatPosition() string {
	firstNeeded := c.AckFloor + 1
	if c.Unacknowledged == 0 {
		firstNeeded = c.info.Delivered.Stream + 1
	}
	return fmt.Sprintf("%+q %+q %d %+q %d", c.Stream, c.Name, c.info.Created.UnixNano(), c.Filters(), firstNeeded)
}

// readOldestTime returns when the consumer's oldest unhandled message was stored. infos keeps the streams' infos for later calls.
func (s *Stream) readOldestTime(ctx context.Context, infos map[string]jetstream.StreamInfo, c Consumer) (stored time.Time, err error) {
	if _, isKnown := infos[s.Name]; !isKnown {
		if infos[s.Name], err = s.Info(ctx); err != nil {
			return stored, err
		}
	}
	oldest, err := s.findOldest(ctx, infos[s.Name], c)
	if oldest == nil { // a work queue has removed it meanwhile
		return c.info.TimeStamp, err
	}
	return oldest.Stored, err
}
