package verify

import (
	"cmp"
	"context"
	"math"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/streamview"
)

// horizon says from when on a row must have a message. Times are as in entry.
type horizon struct {
	tookOver int64 // a row that was finished since then was finished by the relay
	delivers int64 // a pending row that was created since then is the relay's to publish
	retained int64 // the message of a row that was created since then was not purged or consumed
	expired  int64 // a message from before then has exceeded max_age
	now      int64
}

const (
	always, never = math.MinInt64 / 2, math.MaxInt64 / 2

	// roundedBy allows for columns that keep whole seconds.
	roundedBy = time.Second
	// slotCreation allows for the time between the first checkpoint and the beginning of its slot.
	slotCreation = 10 * time.Minute
)

// explainAbsence returns why a row may lack a message. It is empty if the message is missing.
func (h horizon) explainAbsence(row entry, lead int64) Doubt {
	created := row.created - lead
	insertedAsDone := row.finished == row.created && row.created%1e6 != 0
	switch {
	case row.kind == publishedRow && (cmp.Or(row.finished, created) < h.tookOver || insertedAsDone), row.kind == pendingRow && created < h.delivers:
		return BeforeRelay
	case created < h.retained, created > h.now && h.retained != always, max(created, row.finished) < h.expired:
		return Removed
	}
	return ""
}

// removesAnywhere reports whether the stream's configuration explains a hole.
func removesAnywhere(c jetstream.StreamConfig) bool {
	return c.Retention != jetstream.LimitsPolicy || c.MaxMsgsPerSubject > 0 || c.AllowMsgTTL || c.AllowRollup
}

// findHorizon needs the stream's state from after the last read, since messages expire meanwhile.
func (r *messageReader) findHorizon(ctx context.Context, info jetstream.StreamInfo) (horizon, error) {
	firstOwn := cmp.Or(toMicros(r.firstOwn), never)
	h := horizon{tookOver: firstOwn, delivers: firstOwn, retained: always, expired: always, now: toMicros(info.TimeStamp)}
	if !r.started.IsZero() {
		h.tookOver, h.delivers = toMicros(r.started), min(firstOwn, toMicros(r.started.Add(slotCreation)))
	}
	if r.Backfill {
		h.delivers = always
	}
	if oldest := toMicros(info.TimeStamp.Add(-info.Config.MaxAge)); info.Config.MaxAge > 0 && oldest > h.tookOver {
		h.expired = oldest
	}
	intactFrom := info.State.FirstSeq
	if removesAnywhere(info.Config) {
		intactFrom = max(intactFrom, r.lastHole+1)
	}
	if intactFrom <= streamview.FirstSequence(info.Config) {
		return h, nil
	}
	// Every message that was removed is older than this one.
	first, err := r.Stream.Next(ctx, intactFrom, streamview.AnySubject)
	if h.retained = never; first != nil {
		h.retained = toMicros(first.Stored.Add(roundedBy))
	}
	return h, err
}
