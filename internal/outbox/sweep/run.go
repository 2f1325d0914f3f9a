package sweep

import (
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/event"
)

// Run returns the run of the sweep whose request has committed at that time. Inboxes read the time from it, so the format must stay.
func Run(commit time.Time) string {
	return event.SweepRunPrefix + strconv.FormatInt(commit.UnixMicro(), 36)
}

// RowID returns the id of a swept message's row. Any other id stays as it is.
func RowID(messageID string) (id string, isSwept bool) {
	at := strings.LastIndex(messageID, ":"+event.SweepRunPrefix)
	if at < 0 {
		return messageID, false
	}
	if _, err := strconv.ParseUint(messageID[at+1+len(event.SweepRunPrefix):], 36, 64); err != nil {
		return messageID, false
	}
	return messageID[:at], true
}
