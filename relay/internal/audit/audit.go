// Package audit looks for two kinds of damage that a stream's last sequence doesn't show: acknowledged messages that are missing
// (holes.go), and consumers whose position is beyond the stream's end (consumers.go, refill.go). New messages hide both, so the
// audit comes before publishing, and records its findings in the checkpoint. It changes nothing in NATS.
package audit

import (
	"context"
	"sync"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/relay/internal/telemetry"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// Config has the dependencies of an Auditor, and the state from which it starts.
type Config struct {
	Client *sink.Client
	Report telemetry.Reporter
	// UseFacts reads the checkpoint's facts, and calls the function with them. It is called only if something seems wrong.
	UseFacts func(context.Context, func(context.Context, *provenance.Record) error) error
	// Patterns cover all subjects of the outbox. There are none if a column has the whole subject.
	Patterns []string
	// RecentSubjects takes the place of missing Patterns with OUTBOX_STREAM_MODE=any. It may be nil.
	RecentSubjects func(context.Context) ([]string, error)
	// Streams are those that have acknowledged events of earlier sessions with OUTBOX_STREAM_MODE=any.
	Streams []string

	Checkpoint record.Checkpoint
	// Found has the events that the start has found in the stream, after the checkpoint.
	Found  window.Found
	Refill Refill
}

// Auditor serves one session or one command. Only one goroutine at a time may call its Inspect methods. The others are safe for
// concurrent use.
type Auditor struct {
	config Config
	// unreadable is the sequence of a message that could not be read, or 0.
	unreadable uint64
	// shifted receives a value when isShifted is set, and has a buffer of one.
	shifted chan struct{}

	// mu guards the fields below.
	mu sync.Mutex
	// last is the event with the highest sequence so far.
	last   storedEvent
	refill refillWatch
}

// storedEvent identifies a message of the relay. Its id is empty if only the sequence is known.
type storedEvent struct {
	sequence uint64
	id       []byte
	run      string
}

// New returns an auditor. It asks no server yet.
func New(config Config) *Auditor {
	a := &Auditor{config: config, shifted: make(chan struct{}, 1)}
	if cp := config.Checkpoint; cp.MessageID != "" {
		a.last = storedEvent{sequence: cp.Sequence, id: []byte(cp.MessageID)}
	}
	for _, sequence := range config.Found.Stored {
		if sequence > a.last.sequence {
			a.last = storedEvent{sequence: sequence}
		}
	}
	return a
}

// ListStreams returns Config.Streams.
func (a *Auditor) ListStreams() []string { return a.config.Streams }

// NoteStored is called for each event that the relay's own stream has stored.
func (a *Auditor) NoteStored(s window.Stored) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if s.Sequence > a.last.sequence {
		a.last = storedEvent{sequence: s.Sequence, id: append(a.last.id[:0], s.Event.ID...), run: s.Event.Run}
	}
	if s.Sequence <= a.refill.until && !a.config.Refill.mayHaveHad(s.Sequence, s.Event.Position) {
		a.noteShift()
	}
}
