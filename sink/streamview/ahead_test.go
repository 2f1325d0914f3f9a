package streamview

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// The first case has the figures of a consumer that missed nothing, after a server had rejoined its cluster.
func TestPositionThatAnOldServerOverstates(t *testing.T) {
	stream := jetstream.StreamInfo{Config: jetstream.StreamConfig{Replicas: 3}, State: jetstream.StreamState{LastSeq: 156}}
	for _, c := range []struct {
		version          string
		delivered, floor uint64
		unacknowledged   int
		isBeyond         bool
	}{
		{"2.10.27", 157, 155, 0, false},
		{"2.10.27", 157, 157, 0, true},
		{"2.10.27", 157, 155, 1, true},
		{"2.10.27", 158, 155, 0, true},
		{"2.15.3", 157, 155, 0, true},
		{"2.15.3", 156, 156, 0, false},
	} {
		consumer := newConsumer(&jetstream.ConsumerInfo{NumAckPending: c.unacknowledged,
			Delivered: jetstream.SequenceInfo{Stream: c.delivered}, AckFloor: jetstream.SequenceInfo{Stream: c.floor}})
		if consumer.isBeyond(stream, c.version) != c.isBeyond {
			t.Errorf("wrong result for %+v", c)
		}
	}
}
