package verify

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"outbox-relay/sink/streamview"
)

// horizon says from when on the stream must still have a row's message. Times are as in entry.
type horizon struct {
	retained int64 // the message of a row that was created since then was not purged or consumed
	expired  int64 // a message from before then has exceeded max_age
	now      int64

	// The joiner finds these. They are orders of rows that have their messages: the lowest, and the highest among those from before retained.
	oldest, edge int64
	leads        []int64 // by how much the first of these rows' times are after their messages'
	lead         int64   // the usual lead: it measures clocks that differ, and a wrong time zone

	// edgeMark is the latest mark of a row whose message is from before retained. A lock or a crash can delay marks, so a row that was
	// marked by then may have had a message that was removed.
	edgeMark int64
}

const (
	always = math.MinInt64 / 2
	never  = math.MaxInt64 / 2

	// roundedBy allows for columns that keep whole seconds.
	roundedBy = time.Second
	maxLeads  = 1001
)

// findHorizon needs the stream's state from after the last read, since messages expire meanwhile.
func findHorizon(ctx context.Context, stream *streamview.Stream, g *gaps) (*horizon, error) {
	h := &horizon{retained: always, expired: always, now: toMicros(g.info.TimeStamp), oldest: never, edge: always}
	if age := g.info.Config.MaxAge; age > 0 {
		h.expired = h.now - age.Microseconds()
	}
	if !g.hasRemovals() {
		return h, nil
	}
	// Every message that was removed is older than this one.
	first, err := stream.Next(ctx, g.intactFrom, streamview.AnySubject)
	h.retained = never
	if first != nil {
		h.retained = toMicros(first.Stored.Add(roundedBy))
	}
	return h, err
}

// noteMatch takes a row with its original message.
func (h *horizon) noteMatch(row, m entry) {
	h.oldest = min(h.oldest, row.order)
	if m.finished <= h.retained {
		h.edge = max(h.edge, row.order)
		if row.kind == publishedRow {
			h.edgeMark = max(h.edgeMark, row.finished)
		}
	}
	if row.created != 0 && len(h.leads) < maxLeads {
		h.leads = append(h.leads, row.created-m.finished)
	}
}

// settleLead takes the median, which no single row with a wrong time moves.
func (h *horizon) settleLead() {
	slices.Sort(h.leads)
	if len(h.leads) > 2 {
		h.lead = max(0, h.leads[(len(h.leads)-1)/2])
	}
}

// mayBeRemoved reports whether a limit, a purge or a consumer can have removed the row's message.
func (h *horizon) mayBeRemoved(row entry) bool {
	var created, finished int64
	if row.created != 0 {
		created = row.created - h.lead
	}
	if row.kind == publishedRow {
		finished = row.finished
	}
	switch at := cmp.Or(created, finished); {
	case row.has(mayExpire), max(created, finished) < h.expired && (at != 0 || h.oldest == never || row.order < h.oldest):
		return true
	case h.retained == always:
		return false
	case at == 0:
		return h.edge == always || row.order <= h.edge
	case created == 0 && finished <= h.edgeMark:
		return true
	default:
		return at < h.retained || at > h.now || row.order < h.oldest && h.oldest != never
	}
}
