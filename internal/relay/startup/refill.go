package startup

import (
	"context"
	"strings"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/window"
)

// This file continues a refill that an earlier start has begun.

// openRefill describes an unfinished refill. It is zero if there is none.
type openRefill struct {
	// next has the messages that an earlier session may have sent without recording them. They are the refill's first page.
	next []record.LostMessage
	// lastSequence is the highest sequence that one of the remaining messages had before it was lost.
	lastSequence uint64
}

func readOpenRefill(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint) (r openRefill, err error) {
	if !checkpoint.IsRefilling(cp) {
		return r, nil
	}
	if r.next, err = e.DB.Store.ListLost(ctx, record.RefillPage); err != nil {
		return r, err
	}
	_, r.lastSequence, err = e.DB.Store.CountLost(ctx)
	return r, err
}

// listReplacements returns the messages that an earlier session would have sent for the refill's first page.
//
// If a row was deleted, that session has repeated another one in its place. The name of the run shows whose place a message has taken,
// and the rest of its id shows the row.
func (r openRefill) listReplacements(tail []window.Message) []record.Message {
	rowsByRun := map[string]string{}
	for _, m := range tail {
		if at := strings.LastIndexByte(m.ID, ':'); at >= 0 {
			rowsByRun[m.ID[at+1:]] = m.ID[:at]
		}
	}
	replacements := make([]record.Message, len(r.next))
	for i, lost := range r.next {
		m := lost.Former
		switch id, isInStream := rowsByRun[lost.RefillRun()]; {
		case isInStream && id != m.ID:
			m = record.Message{ID: id, Run: lost.RefillRun()}
		case isInStream:
			m.Run = lost.RefillRun()
		default:
			m.Run = lost.ResendRun()
		}
		replacements[i] = m
	}
	return replacements
}

// describeReplacements returns the messages as candidates for matching. Their ids are unique, so their content needn't be compared.
func describeReplacements(replacements []record.Message, origin string) window.Events {
	events := window.Events{Old: len(replacements)}
	for _, m := range replacements {
		events.IDs = append(events.IDs, event.MessageID(m.ID, m.Run))
		events.Evidence = append(events.Evidence, window.Evidence{Origin: origin})
	}
	return events
}
