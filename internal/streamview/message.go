package streamview

import (
	"cmp"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
)

// Message is a stored message.
type Message struct {
	Sequence uint64
	Stored   time.Time // by the clock of NATS
	Subject  string
	Header   nats.Header
	Payload  []byte
}

// Run returns the name of the replay that sent the message; it is empty for an original.
func (m *Message) Run() string { return m.Header.Get("Outbox-Replay") }

// EventID returns the message's id without the suffix of a replay.
func (m *Message) EventID() string {
	id := cmp.Or(m.Header.Get("Nats-Msg-Id"), m.Header.Get("Outbox-Id"))
	if run := m.Run(); run != "" {
		return strings.TrimSuffix(id, ":"+run)
	}
	return id
}

// Created returns the time of the event's row, or zero if the message doesn't carry it.
func (m *Message) Created() time.Time {
	created, _ := time.Parse(time.RFC3339Nano, m.Header.Get("ce-time"))
	return created
}

// Position is the header Outbox-Position. Commit is 0 for a row of a backfill.
type Position struct{ Timeline, Commit, Ordinal uint64 }

// Position returns false if the message has no valid position: then no relay has sent it.
func (m *Message) Position() (Position, bool) {
	var numbers [4]uint64
	rest := m.Header.Get("Outbox-Position")
	for i, base := range [...]int{10, 16, 16, 10} {
		var part string
		var err error
		part, rest, _ = strings.Cut(rest, "/")
		if numbers[i], err = strconv.ParseUint(part, base, 64); err != nil {
			return Position{}, false
		}
	}
	return Position{Timeline: numbers[0], Commit: numbers[1]<<32 | numbers[2], Ordinal: numbers[3]}, true
}

// CompareIDs orders integers and ULIDs as they were assigned.
func CompareIDs(a, b string) int { return cmp.Or(cmp.Compare(len(a), len(b)), strings.Compare(a, b)) }
