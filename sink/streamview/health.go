package streamview

// This file reads what the inbox's libraries write into a consumer's metadata: see inbox/sql/health.sql. Anybody who may edit the consumer
// can write there, so a value that doesn't fit is ignored.

import (
	"regexp"
	"strconv"
	"time"
)

const (
	// maxReportAge is how long a count of dead letters is valid. A running library renews it hourly.
	maxReportAge = 2 * time.Hour
	// maxNameBytes limits a name from the metadata.
	maxNameBytes = 255
)

// DeadLetters counts the rows of a consumer's table dead_letters.
type DeadLetters struct {
	Count     int `json:"count"`     // events that have failed
	Followers int `json:"followers"` // events that wait behind those
}

var deadLettersValue = regexp.MustCompile(`^(\d{1,9}) (\d{1,9}) (\d{1,12})$`)

// parseDeadLetters returns nil unless the metadata has a recent count.
func parseDeadLetters(metadata map[string]string, now time.Time) *DeadLetters {
	match := deadLettersValue.FindStringSubmatch(metadata["inbox.dead_letters"])
	if match == nil {
		return nil
	}
	// The pattern allows only numbers that fit.
	count, _ := strconv.Atoi(match[1])
	followers, _ := strconv.Atoi(match[2])
	seconds, _ := strconv.ParseInt(match[3], 10, 64)
	if count+followers == 0 || now.Sub(time.Unix(seconds, 0)).Abs() > maxReportAge {
		return nil
	}
	return &DeadLetters{Count: count, Followers: followers}
}

// Inbox says where a consumer's library keeps its tables.
type Inbox struct {
	// Name is empty if the metadata has none. The inbox then knows the consumer by the durable consumer's name.
	Name string
	// Schema is empty for the default.
	Schema string
}

// parseInbox returns nil unless a library of 1.3.0 or later uses the consumer.
func parseInbox(metadata map[string]string) *Inbox {
	inbox := &Inbox{Name: metadata["inbox.name"], Schema: metadata["inbox.schema"]}
	if metadata["inbox.id"] == "" || max(len(inbox.Name), len(inbox.Schema)) > maxNameBytes {
		return nil
	}
	return inbox
}
