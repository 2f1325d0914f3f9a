package pipeline

import (
	"context"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox/event"
	"outbox-relay/sink/window"
)

// Stored is called by the sender when the stream has stored an event. It passes that result on to be recorded in Postgres. It
// implements sink.Listener.
func (p *publisher) Stored(s window.Stored) {
	e := s.Event
	p.lastStored.Store(s.Sequence)
	if s.EndsForeign && !p.HasRegularPublisher() {
		p.streamJournal.ForgetForeignAt(s.Sequence)
	}
	if s.Inferred && p.isDoubtful(s.Index) {
		p.tracker.SetVersion(s.Index, rowversion.None)
		p.reportResend(string(e.ID))
	}
	p.tracker.Stored(s.Index, s.Sequence, s.Divides && p.found.allowsCheckpointAt(s.Index))
	p.reportStored(p.stream, s)
}

// Reached records that messages on the subject arrive in the given stream, for example through a subject mapping in NATS. The
// operator's commands need this record, since they can't look up mappings themselves.
func (p *publisher) Reached(subject, stream string, isRemote bool) {
	p.streamJournal.NoteMapping(route.Mapping{Subject: subject, Stream: stream, IsRemote: isRemote})
}

// StoredIn is called instead of Stored with OUTBOX_STREAM_MODE=any. In that mode, the checkpoint doesn't track a stream sequence.
func (p *publisher) StoredIn(stream string, s window.Stored) {
	p.streamJournal.NoteStream(stream)
	p.reportStored(stream, s)
	p.tracker.Stored(s.Index, 0, true)
}

func (p *publisher) reportStored(stream string, s window.Stored) {
	e := s.Event
	var source record.Source
	// An event without a commit time belongs to the current batch of rows from the table.
	if e.Commit.IsZero() {
		source = p.source
	}
	if s.Sent.IsZero() {
		p.report.Metrics.CountAlreadyStored(e.AggregateType, source)
		return
	}
	p.trace.Done(e, stream, s.Sequence, s.Sent, s.Answered, "")
	p.report.Metrics.CountStored(s, source)
}

func (p *publisher) isDoubtful(index uint64) bool {
	_, found := p.doubts.Load(index)
	return found
}

// Rejected parks an event that the stream can never accept. It waits until that is recorded in Postgres, because only then may
// later events be sent. It implements sink.Listener.
func (p *publisher) Rejected(ctx context.Context, index uint64, e *event.Event, reason string) error {
	if err := p.park(ctx, index, e, reason); err != nil {
		return err
	}
	p.journal.Hurry()
	return p.tracker.WaitRecorded(ctx, index)
}

// Foreign records in the checkpoint that the stream contains another publisher's messages. The sender calls it before it sends
// any event after these messages. It implements sink.Listener.
func (p *publisher) Foreign(ctx context.Context, messages int) error {
	// Write the checkpoint before reporting the messages. The write fails if another relay has taken over, and then the
	// messages are probably that relay's.
	if err := p.streamJournal.NoteForeign(ctx); err != nil {
		return err
	}
	p.report.ForeignMessages(messages)
	return p.notePublisher(ctx)
}

// notePublisher records that another client has published to the stream. If that has happened before, the client counts as a
// regular publisher.
func (p *publisher) notePublisher(ctx context.Context) error {
	if p.HasRegularPublisher() {
		return nil
	}
	hasReturned, err := p.streamJournal.NotePublisher(ctx, p.lastStored.Load())
	if !hasReturned {
		return err
	}
	p.hasRegularPublisher.Store(true)
	return p.streamJournal.NoteForeign(ctx)
}

// HasRegularPublisher reports whether another client publishes to the stream repeatedly. If so, the sender can never assume
// that a message which has left the stream was ours.
func (p *publisher) HasRegularPublisher() bool { return p.hasRegularPublisher.Load() }

// Others reports that other clients publish to the stream on subjects that the relay doesn't use. When they begin or stop doing
// so, it records that in the checkpoint. It implements sink.Listener.
func (p *publisher) Others(ctx context.Context, seen window.Others) error {
	if seen.Messages > 0 {
		p.report.OtherMessages(seen)
	}
	// In a work queue, the other client's next message may be consumed before we see its subject, and could be mistaken for ours.
	if seen.Messages > 0 && p.isWorkQueue {
		if err := p.notePublisher(ctx); err != nil {
			return err
		}
	}
	if (seen.Subject == "") == (*p.others.Load() == "") {
		return nil
	}
	err := p.streamJournal.NoteOthers(ctx, seen.Subject)
	if err == nil {
		p.others.Store(&seen.Subject)
	}
	return err
}

// Accounted implements sink.Listener. It lets the checkpoint's sequence advance past other clients' messages, but only once all
// events that were found in the stream at startup have been handled.
func (p *publisher) Accounted(sequence uint64) {
	if p.found.allPassed() && len(p.found.unmatched) == 0 {
		p.tracker.Pass(sequence)
	}
}

// Claimed calls the read function, and then checks that no other relay has taken over the checkpoint. It implements sink.Listener.
func (p *publisher) Claimed(ctx context.Context, read func(context.Context) error) error {
	return p.streamJournal.WhileClaimed(ctx, read)
}

// Resync counts an interruption of publishing in the metrics. It implements sink.Listener.
func (p *publisher) Resync(reason window.Reason) { p.report.Metrics.Stream.Resyncs[reason].Inc() }

// Waiting reports why an event can't be stored at present. A nil argument clears that report.
func (p *publisher) Waiting(why *fault.Error) {
	if why == nil {
		p.report.Board.Clear(problem.EventWaits, "")
		return
	}
	p.report.Board.Raise(problem.EventWaits, "", "reason", why.What, "remedy", why.Remedy)
}

// IsParked reports whether an operator has parked an event that is waiting to be stored. It is always false for a replay, which
// also publishes parked rows.
func (p *publisher) IsParked(ctx context.Context, e *event.Event) (bool, error) {
	if e.Run != "" && !e.Swept {
		return false, nil
	}
	return p.rows.IsParkedByHand(ctx, e)
}

// RecentSubjects returns the subjects of some recent and pending rows.
func (p *publisher) RecentSubjects(ctx context.Context) (subjects []string, _ error) {
	samples, err := p.rows.SampleSubjects(ctx, p.message)
	for _, sample := range samples {
		subjects = append(subjects, sample.Subject)
	}
	return subjects, err
}
