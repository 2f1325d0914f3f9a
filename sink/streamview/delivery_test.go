package streamview

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

func describeConsumer(filter string, deliveries uint64) Consumer {
	return newConsumer(&jetstream.ConsumerInfo{Config: jetstream.ConsumerConfig{FilterSubject: filter},
		Delivered: jetstream.SequenceInfo{Stream: 10, Consumer: deliveries}, AckFloor: jetstream.SequenceInfo{Stream: 10, Consumer: deliveries}})
}

func TestDeliverySaysOnlyWhatTheCountsShow(t *testing.T) {
	subjects := NewSubjectCounts(map[string]uint64{"a.x": 4, "a.y": 1, "b.x": 5})
	for deliveries, want := range map[uint64]string{5: "acknowledged", 7: "acknowledged", 3: "passed: the consumer has passed 5 messages with only 3 deliveries"} {
		got := describeConsumer("a.*", deliveries).DeliveryOf(&Message{Sequence: 2}, subjects).Text
		if !strings.HasPrefix(got, want) || strings.Contains(got, "skipped") {
			t.Errorf("after %d deliveries: %q, want %q", deliveries, got, want)
		}
	}
}

// A map that is emptied after the first count shows whether the subjects are read again.
func TestSubjectsAreCountedOnce(t *testing.T) {
	for _, size := range []uint64{100, 1000} {
		bySubject := map[string]uint64{}
		for i := range size {
			bySubject[fmt.Sprint("a.", i)] = 1
		}
		subjects := NewSubjectCounts(bySubject)
		first := describeConsumer("a.*", 0).countPassed(subjects)
		clear(bySubject)
		if second := describeConsumer("a.*", 0).countPassed(subjects); first != size || second != size {
			t.Errorf("%d subjects are counted as %d, and then as %d", size, first, second)
		}
	}
}
