package startup

import (
	"testing"

	"outbox-relay/checkpoint/record"
)

func TestIsListedMessage(t *testing.T) {
	for _, c := range []struct {
		name, inStream string
		listed         record.Message
		want           bool
	}{
		{"the same id", "7", record.Message{ID: "7"}, true},
		{"another row", "8", record.Message{ID: "7"}, false},
		{"another run", "7", record.Message{ID: "7", Run: "sweep-1"}, false},
		{"a renamed table", `"a"."old":7:sweep-1`, record.Message{ID: `"a"."new":7`, Run: "sweep-1"}, true},
		{"the first table's row with the same id", "7", record.Message{ID: `"a"."new":7`}, false},
	} {
		if got := isListedMessage(c.inStream, c.listed); got != c.want {
			t.Errorf("%s: got %t", c.name, got)
		}
	}
}
