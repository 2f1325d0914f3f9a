package audit

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// Config has the dependencies of an Auditor, and the state from which it starts.
type Config struct {
	Client *sink.Client
	Report telemetry.Reporter
	// UseFacts reads the checkpoint's facts, and calls the function with them. It is called only if something seems wrong.
	UseFacts func(context.Context, func(context.Context, *provenance.Record) error) error
	// UseStore calls the function with the checkpoint's store.
	UseStore func(context.Context, func(context.Context, *checkpoint.Store) error) error
	// ChecksForLoss makes the auditor compare the list of recent messages with the stream. FirstReading is the start's reading of the
	// stream, or zero if it has none, or if that needs samples.
	ChecksForLoss bool
	FirstReading  sink.MissingSequences
	// Patterns cover all subjects of the outbox. There are none if a column has the whole subject.
	Patterns []string
	// RecentSubjects takes the place of missing Patterns with OUTBOX_STREAM_MODE=any. It may be nil.
	RecentSubjects func(context.Context) ([]string, error)
	// Facts are as the start has read them.
	Facts      provenance.Facts
	Checkpoint record.Checkpoint
	// Found has the events that the start has found in the stream, after the checkpoint.
	Found     window.Found
	Resending Resending
	// Handled returns the LSN up to which every event has its outcome. It may be nil if Resending is zero.
	Handled func() pglogrepl.LSN
	// MayReuseSequences is true if the stream may have lost its last messages, so that new events could get sequences that consumers have
	// seen.
	MayReuseSequences bool
	// Waited is how long the start has waited for inspections. That counts towards the first budget.
	Waited time.Duration
}

// Auditor serves one session or one command. Only one goroutine at a time may call InspectOwnStream and InspectEnd. The other
// methods are safe for concurrent use.
type Auditor struct {
	config Config
	// inspections carries work to Run.
	inspections chan inspection
	// waited is the time already spent on inspections. The next InspectOwnStream subtracts it from its budget.
	waited time.Duration
	// hasInspected is true once InspectOwnStream has run to its end.
	hasInspected bool
	unanswered   unansweredRequests
	// verdictDue and samplesDue have a buffer of one.
	verdictDue chan struct{}
	samplesDue chan comparison
	// storingWatch is held from a change of watch until that is stored. It is taken before mu.
	storingWatch sync.Mutex

	// mu guards the fields below.
	mu sync.Mutex
	// last is the event with the highest sequence so far.
	last  storedEvent
	watch provenance.ConsumerWatch
	// isShifted says that a sequence of the watch may have gone to a different event.
	isShifted bool
	// reading is the result of the last loss check. It is zero after an interruption.
	reading sink.MissingSequences
	// unchecked has the sequences that Recheck must read, each with the number of its unanswered attempts.
	unchecked map[uint64]int
}

// storedEvent identifies a message of the relay. Its id is empty if only the sequence is known.
type storedEvent struct {
	sequence uint64
	id       []byte
	run      string
}

// New returns an auditor. It asks no server yet.
func New(config Config) *Auditor {
	a := &Auditor{config: config, inspections: make(chan inspection), waited: config.Waited, reading: config.FirstReading,
		verdictDue: make(chan struct{}, 1), samplesDue: make(chan comparison, 1)}
	if cp := config.Checkpoint; cp.MessageID != "" {
		a.last = storedEvent{sequence: cp.Sequence, id: []byte(cp.MessageID)}
	}
	for _, sequence := range config.Found.Stored {
		if sequence > a.last.sequence {
			a.last = storedEvent{sequence: sequence}
		}
	}
	a.unchecked = map[uint64]int{}
	for _, sequence := range config.Facts.UncheckedMessages {
		a.unchecked[sequence] = 0
	}
	a.resumeWatch(config.Facts.ConsumerWatch)
	return a
}

// ListStreams returns the streams that have acknowledged events of earlier sessions with OUTBOX_STREAM_MODE=any.
func (a *Auditor) ListStreams() []string { return a.config.Facts.Streams }

// NoteStored is called for each event that the relay's own stream has stored.
func (a *Auditor) NoteStored(s window.Stored) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if s.Sequence > a.last.sequence {
		a.last = storedEvent{sequence: s.Sequence, id: append(a.last.id[:0], s.Event.ID...), run: s.Event.Run}
	}
	if s.Sequence <= a.watch.Until {
		a.noteResent(s)
	}
}
