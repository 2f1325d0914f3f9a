package checks

import (
	"strings"
	"testing"
	"time"

	"outbox-relay/sink/streamview"
)

func TestStuckConsumerIsAdvisedOnTheAgeLimitOnlyNearExpiry(t *testing.T) {
	const day = 24 * time.Hour
	for age, isAdvised := range map[time.Duration]bool{time.Minute: false, 28 * day: true} {
		stuck := &streamview.Stuck{Sequence: 7, InboxID: "e1", MaxAge: 30 * day, Stored: time.Now().Add(-age)}
		found := describeStuck(streamview.Consumer{Name: "email", Stream: "EVENTS", Unacknowledged: 1, Inbox: &streamview.Inbox{}, Stuck: stuck}, "email")
		if strings.Contains(found.Remedy, "--max-age") != isAdvised || !strings.HasSuffix(found.Remedy, "inbox_set_aside('email', 'e1')") {
			t.Errorf("for a message of age %s, the remedy is %q", age, found.Remedy)
		}
		if !strings.Contains(found.What, "expire") {
			t.Errorf("for a message of age %s, the expiry is missing from %q", age, found.What)
		}
	}
}
