package provenance

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/sink/streamview"
)

// maxConsumersAhead bounds Facts.ConsumersAhead, which is part of the checkpoint's row.
const maxConsumersAhead = 1000

// ConsumerAhead records a consumer whose position was beyond the end of its stream. New messages erase that evidence.
type ConsumerAhead struct {
	Stream   EscapedText `json:"stream"`
	Consumer EscapedText `json:"consumer"`
	// First and Last are the sequences that the consumer skips.
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
	// RestartAt is the sequence at which its replacement must start.
	RestartAt uint64                    `json:"restart_at"`
	Retention jetstream.RetentionPolicy `json:"retention"`
	// IntactUntil is when the stream's last surviving message was stored. It is zero if that isn't known.
	IntactUntil time.Time `json:"intact_until,omitzero"`
	// CreatedAt and SeenAt are by the clock of NATS. A consumer that was created after SeenAt is another one.
	CreatedAt time.Time `json:"created_at"`
	SeenAt    time.Time `json:"seen_at"`
	// At is when this was recorded, by Postgres's clock.
	At time.Time `json:"at"`
}

// NewConsumerAhead returns the record of a finding, without At.
func NewConsumerAhead(ahead streamview.ConsumerAhead) ConsumerAhead {
	first, last := ahead.Skipped()
	return ConsumerAhead{Stream: EscapedText(ahead.Consumer.Stream), Consumer: EscapedText(ahead.Consumer.Name), First: first, Last: last,
		RestartAt: ahead.RestartAt(), Retention: ahead.Stream.Config.Retention, IntactUntil: ahead.Stream.State.LastTime,
		CreatedAt: ahead.Consumer.CreatedAt(), SeenAt: ahead.SeenAt()}
}

// IsAbout reports whether c is the recorded consumer, and not a newer one of the same name.
func (a ConsumerAhead) IsAbout(c streamview.Consumer) bool {
	return string(a.Stream) == c.Stream && string(a.Consumer) == c.Name && !c.CreatedAt().After(a.SeenAt)
}

// Covers reports whether the record includes this finding.
func (a ConsumerAhead) Covers(ahead streamview.ConsumerAhead) bool {
	return NewConsumerAhead(ahead).repeats(a)
}

// repeats reports whether an earlier record is about the same consumer, and includes these sequences.
func (a ConsumerAhead) repeats(earlier ConsumerAhead) bool {
	return a.hasConsumerOf(earlier) && earlier.First <= a.First && a.Last <= earlier.Last
}

func (a ConsumerAhead) hasConsumerOf(earlier ConsumerAhead) bool {
	return earlier.Stream == a.Stream && earlier.Consumer == a.Consumer && !a.CreatedAt.After(earlier.SeenAt)
}

// Describe returns the finding, with the remedy for the stream's retention and for OUTBOX_STREAM_MODE.
func (a ConsumerAhead) Describe(usesAnyStream bool) *fault.Error {
	remedy := fmt.Sprintf("stop its service, delete the consumer, and create it again so that it delivers from sequence %d", a.RestartAt)
	switch a.Retention {
	case jetstream.WorkQueuePolicy:
		remedy = "stop its service, delete the consumer, and create it again so that it delivers all messages"
	case jetstream.InterestPolicy:
		remedy = fmt.Sprintf("create a new consumer that delivers from sequence %d, move the service to it, and only then delete this one", a.RestartAt)
	}
	// With any, nothing else reports the messages that the stream has lost. A stream that removes consumed messages can also remove
	// skipped ones. Source: checkStateForInterestStream in nats-server's server/consumer.go.
	if usesAnyStream || a.Retention != jetstream.LimitsPolicy {
		since := "its loss"
		if !a.IntactUntil.IsZero() {
			since = a.IntactUntil.UTC().Format(time.RFC3339)
		}
		remedy += ". That ends this report, but the stream can still lack unread events. So also run `outbox-relay replay --from TIME` " +
			"as the table's owner, with a time well before " + since + ". All consumers get these events again"
	}
	return &fault.Error{
		What: fmt.Sprintf("consumer %s of stream %s skips messages %d to %d: its position was beyond the stream's end at %s UTC",
			a.Consumer, a.Stream, a.First, a.Last, a.SeenAt.UTC().Format(time.DateTime)),
		Remedy: remedy + ". If it doesn't need these messages, run `outbox-relay verify --accept-gaps`"}
}

// NoteConsumersAhead stores these consumers, whose positions are beyond the end of their streams. It returns the ones that weren't stored
// yet.
func (r *Record) NoteConsumersAhead(ctx context.Context, found ...ConsumerAhead) (added []ConsumerAhead, _ error) {
	err := r.changeGaps(ctx, func(present *Record, at time.Time) (*Facts, error) {
		all := present.addConsumersAhead(found, at)
		added = all[len(present.ConsumersAhead):]
		return &Facts{ConsumersAhead: all[max(0, len(all)-maxConsumersAhead):]}, nil
	})
	return added, err
}

// addConsumersAhead adds entries to the list of consumers that were beyond the end of their stream. A consumer has one entry for each time
// that this happened. All its entries get the earliest sequence to restart from, so that one restart repairs them all.
func (f *Facts) addConsumersAhead(found []ConsumerAhead, at time.Time) []ConsumerAhead {
	all := slices.Clone(f.ConsumersAhead)
	for _, next := range found {
		if slices.ContainsFunc(all, next.repeats) { // two inspections can overlap
			continue
		}
		next.At = at
		for i, earlier := range all {
			if next.hasConsumerOf(earlier) && earlier.At.After(f.ConsumersAccepted) {
				next.RestartAt = min(next.RestartAt, earlier.RestartAt)
				all[i].RestartAt = next.RestartAt
			}
		}
		all = append(all, next)
	}
	return all
}

// ForgetConsumersAhead removes the records of consumers that were deleted or recreated.
func (r *Record) ForgetConsumersAhead(ctx context.Context, ended []ConsumerAhead) error {
	if len(ended) == 0 {
		return nil
	}
	return r.changeGaps(ctx, func(present *Record, _ time.Time) (*Facts, error) {
		return &Facts{ConsumersAhead: slices.DeleteFunc(present.ConsumersAhead, func(a ConsumerAhead) bool { return slices.Contains(ended, a) })}, nil
	})
}
