package event

import (
	"strings"
	"testing"
)

// What is not as outbox_emit writes it is an error, and never an event.
func TestReadEmitted(t *testing.T) {
	var e Event
	if err := e.ReadEmitted([]byte("2 5 6 - 2 3\ne1orderplaced{}now\n\x00payload")); err != nil {
		t.Fatal(err)
	}
	if string(e.ID) != "e1" || string(e.AggregateType) != "order" || string(e.EventType) != "placed" || e.AggregateID != nil || string(e.Headers) != "{}" ||
		string(e.CreatedAt) != "now" || string(e.Payload) != "\n\x00payload" || !e.Emitted {
		t.Errorf("%+v", e)
	}
	for _, content := range []string{"", "\n", "1 1 1 1 1 1\n", "1 1 1 1 1\nabcde", "- 1 1 1 1 1\nabcdef", "0 1 1 1 1 1\nabcdef", "-1 1 1 1 1 1\nabcdef",
		"1 1 1 1 1 99999999999\nabcdef", "1 1 1 1 1 4294967295\nabcdef", strings.Repeat("1 ", 7) + "\nabcdefg"} {
		if err := e.ReadEmitted([]byte(content)); err == nil {
			t.Errorf("%q is taken: %+v", content, e)
		}
	}
}
