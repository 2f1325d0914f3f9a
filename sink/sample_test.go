package sink

import (
	"outbox-relay/internal/event"
	"outbox-relay/sink/message"
)

var messageConfig = message.Config{
	Subject:     []message.Token{{Literal: "events"}, {Column: "aggregate_type"}, {Column: "event_type"}},
	CloudEvents: true,
	Source:      "/shop/größe slot",
	Timeline:    3,
}

func sample() *event.Event {
	return &event.Event{
		Position: event.Position{Commit: 0x1_00ABCDE0, Ordinal: 7},
		ID:       []byte("event_01"), Version: []byte("0"), AggregateType: []byte("order"), EventType: []byte("created"),
		Payload: []byte(`{"n": 12345678901234567890}`), Status: []byte("pending"), CreatedAt: []byte("2026-01-02 03:04:05.6789+00"),
	}
}

const anyLimit = 1 << 30
