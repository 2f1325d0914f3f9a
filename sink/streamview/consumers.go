package streamview

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/sink/route"
)

// maxConsumerPages bounds the requests for one list. A page has up to 256 consumers.
const maxConsumerPages = 8

// Consumer is the state of a durable consumer.
type Consumer struct {
	Name           string     `json:"name"`
	Stream         string     `json:"stream"`
	Pending        uint64     `json:"pending"`        // messages that were not delivered yet
	Unacknowledged int        `json:"unacknowledged"` // messages that were delivered, and wait for their ack
	Redelivered    int        `json:"redelivered"`    // unacknowledged messages that were delivered more than once
	AckFloor       uint64     `json:"ack_floor"`      // the stream's sequence up to which it needs no more acks
	LastActivity   *time.Time `json:"last_activity"`  // of the last delivery or ack; null if the server knows of none
	// Missing says that the server lists the consumer without its state, because its servers are down. It has no figures.
	Missing bool   `json:"missing"`
	Stuck   *Stuck `json:"stuck"` // null if it isn't, or if nobody has asked: see Stream.FindStuck
	// Overrun is set if a limit of the stream is removing messages that the consumer needs. The caller of Consumers fills it in, with
	// Stream.FindOverrun.
	Overrun *Overrun `json:"-"`
	// IsUnmatched says that its filters match none of the outbox's subjects. The caller of Consumers sets it.
	IsUnmatched bool `json:"-"`

	info *jetstream.ConsumerInfo
}

// Consumers lists the durable consumers, missing ones first and then the largest backlog. complete is false if there may be more.
func (s *Stream) Consumers(ctx context.Context) (durable []Consumer, complete bool, err error) {
	all, complete, err := s.listConsumers(ctx)
	// A named consumer that never expires is durable, too.
	durable = slices.DeleteFunc(all, func(c Consumer) bool {
		return c.HasSettings() && c.info.Config.Durable == "" && c.info.Config.InactiveThreshold != 0
	})
	SortConsumers(durable)
	return durable, complete, err
}

// SortConsumers puts missing consumers first, and then those with the largest backlog.
func SortConsumers(consumers []Consumer) {
	slices.SortStableFunc(consumers, func(a, b Consumer) int {
		return cmp.Or(cmp.Compare(b.rank(), a.rank()), strings.Compare(a.Name, b.Name))
	})
}

// listConsumers also lists ephemeral consumers.
func (s *Stream) listConsumers(ctx context.Context) (all []Consumer, complete bool, err error) {
	offset := 0
	byName := map[string]bool{}
	for range maxConsumerPages {
		var page struct {
			Total, Limit int
			Consumers    []*jetstream.ConsumerInfo
			Missing      []string
		}
		if err := s.callJSON(ctx, "CONSUMER.LIST."+s.Name, map[string]int{"offset": offset}, &page); err != nil {
			return nil, false, fmt.Errorf("list the consumers of stream %s: %w", s.Name, err)
		}
		for _, missing := range s.matchPlaceholders(page.Missing, page.Consumers) {
			if !byName[missing.Name] {
				all = append(all, missing)
			}
			byName[missing.Name] = true
		}
		for _, info := range page.Consumers {
			if info.Name == "" { // the server's placeholder for a missing one
				continue
			}
			if !byName[info.Name] { // pages overlap if a consumer is created meanwhile
				all = append(all, newConsumer(info))
			}
			byName[info.Name] = true
		}
		offset += page.Limit
		if offset >= page.Total {
			complete = len(byName) >= page.Total
			break
		}
	}
	return all, complete, nil
}

// matchPlaceholders returns the missing consumers. If the cluster knows that a consumer's servers are down, the list has a
// placeholder for it, with its settings and without its name. One that merely hasn't answered has none.
//
// Source: jsClusteredConsumerListRequest in nats-server's server/jetstream_cluster.go.
func (s *Stream) matchPlaceholders(names []string, listed []*jetstream.ConsumerInfo) (missing []Consumer) {
	byName := map[string][]*jetstream.ConsumerInfo{}
	for _, info := range listed {
		if info.Name == "" {
			name := cmp.Or(info.Config.Durable, info.Config.Name)
			byName[name] = append(byName[name], info)
		}
	}
	// The settings have no name if the server has chosen it. The names of all placeholders come first.
	unnamed := byName[""]
	for _, name := range names {
		c := Consumer{Name: name, Stream: s.Name, Missing: true}
		if own := byName[name]; len(own) > 0 {
			c.info = own[0]
		} else if len(unnamed) > 0 {
			c.info = unnamed[0]
			unnamed = unnamed[1:]
		}
		missing = append(missing, c)
	}
	return missing
}

// HasSettings is false for a missing consumer of which NATS has given only the name. It may be ephemeral.
func (c Consumer) HasSettings() bool { return c.info != nil }

func newConsumer(info *jetstream.ConsumerInfo) Consumer {
	last := info.Delivered.Last
	if acked := info.AckFloor.Last; acked != nil && (last == nil || acked.After(*last)) {
		last = acked
	}
	return Consumer{Name: info.Name, Stream: info.Stream, Pending: info.NumPending, Unacknowledged: info.NumAckPending, Redelivered: info.NumRedelivered,
		AckFloor: info.AckFloor.Stream, LastActivity: last, info: info}
}

func (c Consumer) backlog() uint64 { return c.Pending + uint64(c.Unacknowledged) }

// rank is the backlog, or more than any if that isn't known.
func (c Consumer) rank() uint64 {
	if c.Missing {
		return math.MaxUint64
	}
	return c.backlog()
}

// MarshalJSON gives a missing consumer null for each figure.
func (c Consumer) MarshalJSON() ([]byte, error) {
	type plain Consumer
	if !c.Missing {
		return json.Marshal(plain(c))
	}
	return json.Marshal(map[string]any{"name": c.Name, "stream": c.Stream, "missing": true,
		"pending": nil, "unacknowledged": nil, "redelivered": nil, "ack_floor": nil, "last_activity": nil, "stuck": nil})
}

// Filters returns the subjects that the consumer gets. One without settings may get all.
func (c Consumer) Filters() []string {
	switch {
	case !c.HasSettings():
		return []string{AnySubject}
	case len(c.info.Config.FilterSubjects) > 0:
		return c.info.Config.FilterSubjects
	}
	return []string{cmp.Or(c.info.Config.FilterSubject, AnySubject)}
}

// Accepts reports whether the consumer's filters match the subject.
func (c Consumer) Accepts(subject string) bool { return route.MatchesAny(c.Filters(), subject) }

// Overlaps reports whether the consumer's filters match some subject of the pattern.
func (c Consumer) Overlaps(pattern string) bool {
	return slices.ContainsFunc(c.Filters(), func(filter string) bool { return route.Overlaps(filter, pattern) })
}

// Delivery says how far one consumer is with one message.
type Delivery struct {
	Consumer string `json:"consumer"`
	State    string `json:"state"`  // acknowledged, delivered, waiting, passed or unknown
	Behind   uint64 `json:"behind"` // for waiting: an upper bound of the messages that come first
	Text     string `json:"text"`   // the same for people
}

// DeliveryOf returns the state of a message that the consumer accepts. JetStream reports only how far deliveries and
// gapless acks have come, and counts a terminated message as acknowledged. subjects is the result of CountBySubject from before the
// consumer was read.
func (c Consumer) DeliveryOf(m *Message, subjects map[string]uint64) Delivery {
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
		d.Text = fmt.Sprintf("waiting behind at most %d messages", d.Behind)
	case c.mayStartAfter(m):
		d.State = "passed"
		d.Text = "passed: the consumer may have started after this message"
	case c.hasSkippedMessages(subjects):
		d.State = "passed"
		d.Text = "passed: the consumer has skipped messages that its filter matches now, and this may be one"
	case c.info.Config.AckPolicy == jetstream.AckNonePolicy:
		d.State = "delivered"
		d.Text = "delivered; the consumer sends no acks"
	case m.Sequence > c.AckFloor && c.Unacknowledged > 0:
		d.State = "delivered"
		d.Text = "delivered; this or an earlier message waits for its ack"
	case c.info.Config.MaxDeliver > 0:
		d.State = "acknowledged"
		d.Text = "acknowledged, or given up after max_deliver attempts"
	case !slices.Equal(c.Filters(), []string{AnySubject}) && c.info.Delivered.Consumer != c.countPassed(subjects):
		d.State = "acknowledged"
		d.Text = "acknowledged, or skipped by an earlier filter"
	default:
		d.State = "acknowledged"
		d.Text = "acknowledged"
	}
	return d
}

// countPassed returns how many messages of the stream match the consumer's filter, and are no longer ahead of it.
func (c Consumer) countPassed(subjects map[string]uint64) uint64 {
	var matching uint64
	for subject, messages := range subjects {
		if c.Accepts(subject) {
			matching += messages
		}
	}
	return matching - min(matching, c.Pending)
}

// hasSkippedMessages reports whether the consumer has had fewer deliveries than it has passed messages, as after its filter was widened.
func (c Consumer) hasSkippedMessages(subjects map[string]uint64) bool {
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
