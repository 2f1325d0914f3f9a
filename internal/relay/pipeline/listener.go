package pipeline

import (
	"context"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/lateness"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/sink/route"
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
		p.tracker.SetVersion(s.Index, rowversion.DontMark)
		p.reportResend(string(e.ID))
	} else if !e.Emitted {
		p.tracker.SetChecksum(s.Index, e.Checksum())
	}
	p.tracker.Stored(s.Index, s.Sequence, s.Divides && p.found.allowsCheckpointAt(s.Index))
	p.reportStored(p.stream, s)
}

// Reached records in Postgres that messages on the subject end up in the given stream, for example through a subject mapping in
// NATS. The relay's CLI commands rely on this record, since they can't ask NATS for its mappings.
func (p *publisher) Reached(mapping route.Mapping) {
	p.streamJournal.NoteMapping(mapping)
}

// StoredIn is called instead of Stored with OUTBOX_STREAM_MODE=any. In that mode, the checkpoint doesn't track a stream sequence.
func (p *publisher) StoredIn(stream string, s window.Stored) {
	p.streamJournal.NoteStream(stream)
	p.reportStored(stream, s)
	p.tracker.Stored(s.Index, 0, true)
}

func (p *publisher) reportStored(stream string, s window.Stored) {
	e := s.Event
	var job telemetry.Job
	// An event without a commit time came from the table instead of the slot.
	if e.Commit.IsZero() {
		kind := p.kind()
		job = kind.name
		p.progress.noteAdvance(kind)
	} else if !s.Sent.IsZero() {
		p.progress.noteAck(lateness.Ack{At: s.Answered, Commit: e.Commit})
	}
	if s.Sent.IsZero() {
		p.report.Metrics.CountAlreadyStored(e.AggregateType, job)
		return
	}
	p.trace.Done(e, stream, s.Sequence, s.Sent, s.Answered, "")
	p.report.Metrics.CountStored(s, job)
}

func (p *publisher) isDoubtful(index uint64) bool {
	_, found := p.doubts.Load(index)
	return found
}

// Foreign is called when the sender finds another publisher's messages in the stream. It records that fact in the checkpoint,
// before the sender continues. It implements sink.Listener.
func (p *publisher) Foreign(ctx context.Context, messages int) error {
	// Write the checkpoint first, and warn only if that succeeds. The other publisher might be a relay that has taken over from
	// this one. In that case the write fails, which avoids a false alarm.
	if err := p.streamJournal.NoteForeign(ctx); err != nil {
		return err
	}
	p.report.ForeignMessages(messages)
	return p.notePublisher(ctx)
}

// notePublisher records that another client has published to the stream. If this happens repeatedly, HasRegularPublisher becomes true.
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

// HasRegularPublisher reports whether another client publishes to the stream repeatedly. If so, the sender must not assume that
// a deleted message was one of the relay's events.
func (p *publisher) HasRegularPublisher() bool { return p.hasRegularPublisher.Load() }

// Others reports that other clients publish to the stream on subjects that the relay doesn't use. When they begin or stop doing
// so, it records that in the checkpoint. It implements sink.Listener.
func (p *publisher) Others(ctx context.Context, seen window.Others) error {
	if seen.Messages > 0 {
		p.report.OtherMessages(seen)
	}
	// On a work-queue stream, other clients matter even if they use different subjects. Once a message is consumed, only its
	// sequence number remains, so the relay could mistake it for one of its own.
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

// Accounted lets the checkpoint advance to the given stream sequence, past messages from other clients. It implements sink.Listener.
//
// It does nothing while any message found at startup is still waiting to be paired with an event.
func (p *publisher) Accounted(sequence uint64) {
	if p.found.allPassed() && len(p.found.unmatched) == 0 {
		p.tracker.Pass(sequence)
	}
}

// Claimed calls the read function, and then checks that no other relay has taken over the checkpoint. It implements sink.Listener.
func (p *publisher) Claimed(ctx context.Context, read func(context.Context) error) error {
	return p.streamJournal.WhileClaimed(ctx, read)
}

// Resync increments the metric for resyncs. In a resync, the sender stops and reads the stream to learn which events were
// stored. It implements sink.Listener.
func (p *publisher) Resync(reason window.Reason) { p.report.Metrics.Stream.Resyncs[reason].Inc() }

// Waiting reports why an event can't be stored at present. A nil argument clears that report.
func (p *publisher) Waiting(why *fault.Error) {
	if why == nil {
		p.report.Board.Clear(problem.EventWaits, "")
		return
	}
	p.report.Board.Raise(problem.EventWaits, "", "reason", why.What, "remedy", why.Remedy)
}

// IsParked reports whether an operator has parked the event that the sender is trying to publish. It returns false for a job
// that publishes even parked rows.
func (p *publisher) IsParked(ctx context.Context, e *event.Event) (bool, error) {
	if p.kind().sends == allRows {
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
