package streamview

import (
	"cmp"
	"crypto/sha256"
	"regexp"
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

	digest [sha256.Size]byte // of the whole payload; set by a reader from Stream.Keeping
}

// Run returns the name of the replay that sent the message; it is empty for an original.
func (m *Message) Run() string { return m.Header.Get("Outbox-Replay") }

// HasVersion reports whether the relay that sent the message followed rows. The row can then have several messages.
func (m *Message) HasVersion() bool { return m.Header.Get("Outbox-Version") != "" }

func (m *Message) id() string { return cmp.Or(m.Header.Get("Outbox-Id"), m.Header.Get("Nats-Msg-Id")) }

// IsForAnyStream reports whether a relay has sent the message with OUTBOX_STREAM_MODE=any, which allows repeats and overtaking.
func (m *Message) IsForAnyStream() bool {
	return m.Header.Get("Outbox-Id") != "" && m.Header.Get("Nats-Msg-Id") != ""
}

var sweepSuffix = regexp.MustCompile(`:(sweep-[0-9a-z]+)$`)

// idSuffix returns the name of the replay or sweep that the message's id ends with; it is empty if neither sent the message.
func (m *Message) idSuffix() string {
	if run := m.Run(); run != "" || !m.HasVersion() {
		return run
	}
	if match := sweepSuffix.FindStringSubmatch(m.id()); match != nil && !strings.HasSuffix(m.Header.Get("ce-id"), match[0]) {
		return match[1]
	}
	return ""
}

// EventID returns the message's id without the suffix of a replay or a sweep.
func (m *Message) EventID() string {
	if suffix := m.idSuffix(); suffix != "" {
		return strings.TrimSuffix(m.id(), ":"+suffix)
	}
	return m.id()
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
