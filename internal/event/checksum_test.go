package event

import "testing"

func TestChecksum(t *testing.T) {
	sample := func() *Event {
		return &Event{ID: []byte("1"), Version: []byte("0"), AggregateType: []byte("order"), AggregateID: []byte("o-1"), EventType: []byte("paid"),
			Payload: []byte(`{"n": 1}`), CreatedAt: []byte("2027-01-01 00:00:00+00"), Status: []byte("pending"), Extra: [][]byte{[]byte("eu")}}
	}
	const stored = 0x303b7f01
	if got := sample().Checksum(); got != stored {
		t.Fatalf("the checksum is %#x, but lists of recent messages have %#x", got, stored)
	}
	marked := sample()
	marked.Status = []byte("published")
	if marked.Checksum() != stored {
		t.Error("the relay's own mark changes the checksum")
	}
	extended := sample()
	extended.Extra = append(extended.Extra, nil)
	if extended.Checksum().Contradicts(stored) {
		t.Error("an added column makes the row look changed")
	}
	for name, change := range map[string]func(*Event){
		"version":        func(e *Event) { e.Version = []byte("1") },
		"aggregate type": func(e *Event) { e.AggregateType = []byte("user") },
		"aggregate id":   func(e *Event) { e.AggregateID = nil },
		"event type":     func(e *Event) { e.EventType = []byte("sent") },
		"payload":        func(e *Event) { e.Payload = []byte("{}") },
		"headers":        func(e *Event) { e.Headers = []byte("{}") },
		"creation time":  func(e *Event) { e.CreatedAt = nil },
		"another column": func(e *Event) { e.Extra[0] = []byte("us") },
		"a moved byte": func(e *Event) {
			e.AggregateID = []byte("o-1p")
			e.EventType = []byte("aid")
		},
	} {
		changed := sample()
		change(changed)
		if !changed.Checksum().Contradicts(stored) {
			t.Errorf("%s: the checksum is the same", name)
		}
	}
}
