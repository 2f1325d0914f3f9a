package chaos

import "testing"

// A new consumer can deliver a message that the witness has seen. That is no gap, whoever has published the message.
func TestWitnessTellsRedeliveriesFromGaps(t *testing.T) {
	w := newWitness(nil, false)
	w.record(true, message{sequence: 1, id: "a"})
	w.record(false, message{sequence: 2})
	w.record(false, message{sequence: 2})
	if _, faults := w.statement(); len(faults) > 0 {
		t.Errorf("after a redelivery: %q", faults)
	}
	w.record(true, message{sequence: 2, id: "b"})
	w.record(false, message{sequence: 4})
	if _, faults := w.statement(); len(faults) != 2 {
		t.Errorf("after a replaced message and a gap: %q", faults)
	}
}
