package streamview

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// NATS lists the consumers of a dead server as "missing": first by name alone, later with their settings, and never with their state.
func TestMissingConsumerIsNotOverrun(t *testing.T) {
	streams := map[string]jetstream.StreamInfo{
		"no limit": {
			State: jetstream.StreamState{Msgs: 10, FirstSeq: 1, LastSeq: 10},
		},
		"at its limit": {
			Config: jetstream.StreamConfig{MaxMsgs: 10},
			State:  jetstream.StreamState{Msgs: 10, FirstSeq: 91, LastSeq: 100},
		},
	}
	placeholders := map[string][]*jetstream.ConsumerInfo{
		"name alone":    nil,
		"with settings": {{Config: jetstream.ConsumerConfig{Durable: "billing"}}},
	}
	for streamCase, info := range streams {
		for consumerCase, listed := range placeholders {
			t.Run(streamCase+", "+consumerCase, func(t *testing.T) {
				view := &Stream{Name: "EVENTS"}
				missing := view.matchPlaceholders([]string{"billing"}, listed)[0]

				overrun, err := view.FindOverrun(t.Context(), info, missing)
				if overrun != nil || err != nil {
					t.Errorf("got the overrun %+v and the error %v, want neither", overrun, err)
				}
			})
		}
	}
}
