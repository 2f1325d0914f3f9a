package inbox

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// delivery has a message's sequence in the stream, and the number of its delivery.
type delivery [2]uint64

func newState(newest delivery, unacknowledged int) *jetstream.ConsumerInfo {
	return &jetstream.ConsumerInfo{Delivered: jetstream.SequenceInfo{Stream: newest[0], Consumer: newest[1]}, NumAckPending: unacknowledged}
}

func TestProofOfOrder(t *testing.T) {
	for name, c := range map[string]struct {
		// unacknowledged counts those of the first five messages that had no ack at the start.
		unacknowledged int
		deliveries     []delivery
		// later is the consumer's state after the deliveries, or nil.
		later *jetstream.ConsumerInfo
		// want has the messages that may be handled.
		want []uint64
	}{
		"new messages":                            {0, []delivery{{6, 6}, {9, 7}}, nil, []uint64{6, 9}},
		"another process got a delivery":          {0, []delivery{{6, 6}, {8, 8}}, nil, nil},
		"another process holds an older message":  {1, []delivery{{6, 6}}, nil, nil},
		"older messages come after a newer one":   {2, []delivery{{6, 6}, {5, 7}, {4, 8}}, nil, []uint64{4, 5, 6}},
		"one of two older messages comes twice":   {2, []delivery{{5, 6}, {5, 7}}, nil, nil},
		"single messages by turns":                {0, []delivery{{7, 7}}, newState(delivery{7, 7}, 1), []uint64{7}},
		"the other process still has its message": {0, []delivery{{7, 7}}, newState(delivery{7, 7}, 2), nil},
		"the unacknowledged message is newer":     {0, []delivery{{6, 8}}, newState(delivery{7, 8}, 1), nil},
		"the server has forgotten the delivery":   {0, []delivery{{7, 7}}, newState(delivery{6, 6}, 1), nil},
	} {
		held := newHeldMessages(newState(delivery{5, 5}, c.unacknowledged))
		for _, d := range c.deliveries {
			held.add(message{sequence: jetstream.SequencePair{Stream: d[0], Consumer: d[1]}})
		}
		if c.later != nil {
			held.proveOnlyMessage(c.later)
		}
		var got []uint64
		for _, m := range held.sorted {
			if held.isProven() {
				got = append(got, m.sequence.Stream)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: may handle %v, want %v", name, got, c.want)
		}
	}
}
