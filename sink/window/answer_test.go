package window

import (
	"strings"
	"testing"

	"outbox-relay/sink/route"
)

func TestPermanentRejections(t *testing.T) {
	if a := (Ack{Code: 10077, Text: "message too large"}); !route.IsFinalRefusal(a.Code, a.Text) {
		t.Error("a message that no file takes is not refused for good")
	}
	for code, want := range map[int]bool{10054: true, 10097: true, 10165: true, 10071: false, 10077: false, 10060: false, 10008: false, 0: false} {
		if a := (Ack{Code: code}); route.IsFinalRefusal(a.Code, a.Text) != want {
			t.Errorf("code %d: permanent %v", code, !want)
		}
	}
}

func TestStreamThatExpectsAnOlderSequence(t *testing.T) {
	w := New(Origin{Stream: Stream{Name: "EVENTS", Last: 34}})
	for last, hasRemedy := range map[string]bool{"33": true, "34": false, "35": false} {
		_, err := w.complaint(Ack{Stream: []byte("EVENTS"), Code: codeWrongLastSequence, Text: "wrong last sequence: " + last}, 35)
		if strings.Contains(err.Error(), "restart the NATS server") != hasRemedy {
			t.Errorf("at %s: %v", last, err)
		}
	}
}
