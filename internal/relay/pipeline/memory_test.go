package pipeline

import (
	"fmt"
	"testing"

	"outbox-relay/internal/event"
	"outbox-relay/sink/route"
)

// These limits of memory take more events than a story can show.

// Until its event is recorded, a row looks pending, and a sweep would send it again.
func TestSentRowIsForgottenOnlyAfterItIsRecorded(t *testing.T) {
	for _, c := range []struct {
		sent, recorded uint64
		isFirstKnown   bool
	}{
		{2 * sentGeneration, 2 * sentGeneration, true},
		{3 * sentGeneration, sentGeneration - 1, true},
		{2*sentGeneration + 1, sentGeneration, false},
	} {
		var rows sentRows
		for index := range c.sent {
			rows.add(fmt.Sprint(index), sentRow{index: index}, min(index, c.recorded))
		}
		if _, isKnown := rows.find("0"); isKnown != c.isFirstKnown {
			t.Errorf("%+v: got %t", c, isKnown)
		}
	}
}

func TestTooManyPostponedAggregatesHoldUpAll(t *testing.T) {
	p := publisher{stream: route.AnyStream, postponed: map[aggregate]uint64{}}
	for index := range uint64(maxPostponed + 1) {
		p.notePostponed(index, &event.Event{AggregateID: fmt.Append(nil, index)})
		if p.barrier.up != (index == maxPostponed) {
			t.Fatalf("after event %d, the barrier is %+v", index, p.barrier)
		}
	}
}

func TestHeldEventKeepsItsMemoryUnlessThatIsFarTooLarge(t *testing.T) {
	var last lastEvent
	for _, step := range []struct{ size, want int }{{10, keptMemory}, {1 << 20, 1 << 20}, {1 << 18, 1 << 20}, {10, keptMemory}} {
		last.keep(&event.Event{Payload: make([]byte, step.size)}, nil, "")
		if got := cap(last.memory); got != step.want {
			t.Errorf("%+v: it has %d bytes", step, got)
		}
	}
}

func TestOnlyTheNewestReplacedKeysAreKept(t *testing.T) {
	var proof event.Proof
	for key := range byte(50) {
		proof = mergeProofs(event.Proof{Secret: []byte{key}}, proof)
	}
	if len(proof.Retired) != keptSecrets || proof.Retired[0].Secret[0] != 48 {
		t.Errorf("the replaced keys are %v", proof.Retired)
	}
}
