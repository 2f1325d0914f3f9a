package streamview

import (
	"fmt"
	"strings"

	"github.com/dustin/go-humanize/english"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/sink/route"
)

// SubjectCounts says how many of a stream's messages match some filters. It scans the subjects at most once for each list of filters.
// It is not safe for concurrent use.
type SubjectCounts struct {
	bySubject map[string]uint64
	byFilters map[string]uint64
}

// NewSubjectCounts takes the result of CountBySubject.
func NewSubjectCounts(bySubject map[string]uint64) *SubjectCounts {
	return &SubjectCounts{bySubject: bySubject, byFilters: map[string]uint64{}}
}

func (s *SubjectCounts) countMatching(filters []string) uint64 {
	key := strings.Join(filters, " ")
	if !strings.ContainsAny(key, "*> ") {
		return s.bySubject[key]
	}
	count, isKnown := s.byFilters[key]
	if isKnown {
		return count
	}
	for subject, messages := range s.bySubject {
		if route.MatchesAny(filters, subject) {
			count += messages
		}
	}
	s.byFilters[key] = count
	return count
}

// Delivery says how far one consumer is with one message.
type Delivery struct {
	Consumer string `json:"consumer"`
	State    string `json:"state"`  // acknowledged, delivered, waiting, passed or unknown
	Behind   uint64 `json:"behind"` // for waiting: an upper bound of the messages that come first
	Text     string `json:"text"`   // the same for people
}

// DeliveryOf returns the state of a message that the consumer accepts. JetStream reports only how far deliveries and
// gapless acks have come, and counts a terminated message as acknowledged. The subjects must have been counted before the consumer
// was read.
func (c Consumer) DeliveryOf(m *Message, subjects *SubjectCounts) Delivery {
	d := Delivery{Consumer: c.Name}
	if c.Missing {
		d.State = "unknown"
		d.Text = "unknown: NATS lists the consumer as missing"
		return d
	}
	switch delivered := c.info.Delivered.Stream; {
	case m.Sequence > delivered:
		d.State = "waiting"
		d.Behind = min(m.Sequence-delivered, max(c.Pending, 1)) - 1 + uint64(c.Unacknowledged)
		d.Text = "waiting behind no other message"
		if d.Behind > 0 {
			d.Text = "waiting behind at most " + english.Plural(int(d.Behind), "message", "")
		}
	case c.mayStartAfter(m):
		d.State = "passed"
		d.Text = "passed: the consumer may have started after this message"
	case c.hasSkippedMessages(subjects):
		d.State = "passed"
		d.Text = fmt.Sprintf("passed: the consumer has passed %d messages with only %d deliveries. NATS keeps no record of whether it got this one",
			c.countPassed(subjects), c.info.Delivered.Consumer)
	case c.info.Config.AckPolicy == jetstream.AckNonePolicy:
		d.State = "delivered"
		d.Text = "delivered; the consumer sends no acks"
	case m.Sequence > c.AckFloor && c.Unacknowledged > 0:
		d.State = "delivered"
		d.Text = "delivered; this or an earlier message waits for its ack"
	case c.info.Config.MaxDeliver > 0:
		d.State = "acknowledged"
		d.Text = "acknowledged, or given up after max_deliver attempts"
	default:
		d.State = "acknowledged"
		d.Text = "acknowledged"
	}
	return d
}

// countPassed returns how many messages of the stream match the consumer's filter, and are no longer ahead of it.
func (c Consumer) countPassed(subjects *SubjectCounts) uint64 {
	matching := subjects.countMatching(c.Filters())
	return matching - min(matching, c.Pending)
}

// hasSkippedMessages reports whether the consumer has had fewer deliveries than it has passed messages, as after its filter was widened.
func (c Consumer) hasSkippedMessages(subjects *SubjectCounts) bool {
	return c.info.Config.DeliverPolicy == jetstream.DeliverAllPolicy && c.info.Delivered.Consumer < c.countPassed(subjects)
}

func (c Consumer) mayStartAfter(m *Message) bool {
	switch config := c.info.Config; {
	case config.DeliverPolicy == jetstream.DeliverAllPolicy:
		return false
	case config.OptStartSeq > 0:
		return m.Sequence < config.OptStartSeq
	case config.OptStartTime != nil:
		return m.Stored.Before(*config.OptStartTime)
	}
	return m.Stored.Before(c.info.Created)
}
