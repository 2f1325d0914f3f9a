package streamview

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/sink/route"
)

const (
	// maxConsumerPages bounds the requests for one list.
	maxConsumerPages = 8
	// MaxConsumers is the most that Consumers returns, since a page has up to 256.
	MaxConsumers = 256 * maxConsumerPages
)

// Consumer is the state of a durable consumer.
type Consumer struct {
	Name           string     `json:"name"`
	Stream         string     `json:"stream"`
	Pending        uint64     `json:"pending"`        // messages that were not delivered yet
	Unacknowledged int        `json:"unacknowledged"` // messages that were delivered, and wait for their ack
	Redelivered    int        `json:"redelivered"`    // unacknowledged messages that were delivered more than once
	AckFloor       uint64     `json:"ack_floor"`      // the stream's sequence up to which it needs no more acks
	LastActivity   *time.Time `json:"last_activity"`  // of the last delivery or ack; null if the server knows of none
	// LagSeconds is the age of its oldest unhandled message. It is null if that isn't known: see LagMeter.
	LagSeconds *float64 `json:"lag_seconds"`
	// DeadLetters is null unless the inbox's library has reported some.
	DeadLetters *DeadLetters `json:"dead_letters"`
	// Inbox is nil unless the inbox's library uses the consumer.
	Inbox *Inbox `json:"-"`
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

// Consumers lists the durable consumers, in the order of SortConsumers. complete is false if there may be more.
func (s *Stream) Consumers(ctx context.Context) (durable []Consumer, complete bool, err error) {
	all, complete, err := s.listConsumers(ctx)
	// A named consumer that never expires is durable, too.
	durable = slices.DeleteFunc(all, func(c Consumer) bool {
		return c.HasSettings() && c.info.Config.Durable == "" && c.info.Config.InactiveThreshold != 0
	})
	SortConsumers(durable)
	return durable, complete, err
}

// SortConsumers puts missing consumers first, then those that are or may be stuck, those with dead letters, and then the others.
// Each group begins with the largest backlog. So a list that is cut keeps those that need attention.
func SortConsumers(consumers []Consumer) {
	slices.SortStableFunc(consumers, func(a, b Consumer) int {
		return cmp.Or(cmp.Compare(a.group(), b.group()), cmp.Compare(b.backlog(), a.backlog()), strings.Compare(a.Name, b.Name))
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
		AckFloor: info.AckFloor.Stream, LastActivity: last, info: info,
		DeadLetters: parseDeadLetters(info.Config.Metadata, info.TimeStamp), Inbox: parseInbox(info.Config.Metadata)}
}

func (c Consumer) backlog() uint64 { return c.Pending + uint64(c.Unacknowledged) }

// group returns the consumer's place in the order of SortConsumers.
func (c Consumer) group() int {
	return slices.Index([]bool{c.Missing, c.Stuck != nil, c.MayBeStuck(), c.DeadLetters != nil, true}, true)
}

// MarshalJSON gives a missing consumer null for each figure.
func (c Consumer) MarshalJSON() ([]byte, error) {
	type plain Consumer
	if !c.Missing {
		return json.Marshal(plain(c))
	}
	return json.Marshal(map[string]any{"name": c.Name, "stream": c.Stream, "missing": true,
		"pending": nil, "unacknowledged": nil, "redelivered": nil, "ack_floor": nil, "last_activity": nil, "stuck": nil,
		"lag_seconds": nil, "dead_letters": nil})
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
