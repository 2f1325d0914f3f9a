package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"golang.org/x/sync/errgroup"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/tableset"
	"outbox-relay/outbox/event"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// session is one run of the pipeline, from its start to whatever ends it. Nothing of it outlives it: the
// next session starts from the checkpoint.
//
// Data goes one way round. The replication session hands each message to the reader, and the reader hands
// events to the publisher, whose chain sends them. Their outcomes go through the tracker to the recorder,
// which writes them together with the checkpoint and then confirms the LSN to the slot.
type session struct {
	ends      *ends                // the connections, which the parts below now own
	wal       *replication.Session // reads from the slot, and confirms
	confirmed pglogrepl.LSN        // the slot's confirmed LSN when reading began
	reader    *reader              // runs in the goroutine of run
	publisher *publisher           // runs there, too, and gets outcomes in the chain's goroutine
	recorder  *recorder            // has its own goroutine
	keeper    *housekeeper         // has its own goroutine
	guard     *syncGuard           // has its own goroutine
	watch     *watch               // has its own goroutine: see observe
	limits    window.Limits        // of what is in flight, for Status
	state     atomic.Value         // State: Backfilling, Streaming or Stopping
}

// streamLookEvery is how often the stream's configuration is checked while nothing fails: it may have been
// changed to one that acknowledges messages without keeping them.
const streamLookEvery = 30 * time.Second

// newSession creates the parts of a session and connects them. Nothing runs before run.
func newSession(e *ends, from start, vitals *vitals) *session {
	config := e.config.Sink(e.system)
	config.Message.Columns = e.db.table.Columns
	s := &session{ends: e, wal: from.wal, confirmed: from.confirmed, limits: window.Limits{Messages: config.MaxInflight, Bytes: config.MaxBytes}}

	tracker := checkpoint.NewTracker(unrecordedBound, from.checkpoint.Sequence, from.wal.Confirmed())
	s.recorder = newRecorder(e, from, tracker, vitals)
	s.guard = &syncGuard{config: e.config, report: e.report, wal: from.wal, recording: &s.recorder.conn.work, needed: make(chan struct{}, 1)}
	s.recorder.guard = s.guard
	s.publisher = &publisher{tracker: tracker, recorder: s.recorder, report: e.report, halt: e.config.Halt,
		trace:    tracing{tracer: e.config.Tracer, message: config.Message, stream: e.stream.Name},
		position: from.checkpoint.Position, found: newFoundEvents(from)}
	s.publisher.chain = e.client.NewChain(sink.Origin{Stream: e.stream, Message: config.Message, Foreign: from.checkpoint.Foreign, Others: from.checkpoint.Others,
		Newcomer: from.newcomer, Trial: from.trial, InTransit: from.earlier, Shifted: from.shifted, LookEvery: streamLookEvery}, s.publisher)
	s.publisher.others.Store(&from.checkpoint.Others)

	backfill := from.checkpoint.Phase == record.Backfilling
	s.reader = &reader{publisher: s.publisher, recorder: s.recorder, table: e.db.tables.Usable(), report: e.report, slot: e.db.table.Slot,
		decoder: newDecoder(e.db, from.checkpoint.Position), ignored: ignoredTables{}, done: from.checkpoint.Position, batch: from.batch,
		secrets: secrets{tables: e.db.tables.Signers(), proofs: map[uint32]event.Proof{}},
		first:   firstWork{due: backfill || len(from.batch.Left()) > 0 || e.db.tables.Interim, backfill: backfill, interim: e.db.tables.Interim},
		rows: &tableRows{publisher: s.publisher, recorder: s.recorder, report: e.report, bar: e.config.Bar, backlog: from.backlog,
			backfills: e.config.Backfill, number: uint64(from.checkpoint.Backfilled)}}
	s.reader.streaming = func() {
		s.state.Store(Streaming)
		s.ends.report.log.Info("streaming", "slot", e.db.table.Slot, "stream", e.stream.Name, "position", s.publisher.position.String(), "sequence", e.stream.Last)
	}
	s.state.Store(Backfilling)
	s.keeper = newHousekeeper(e, s.publisher.chain, &s.recorder.conn.working, func() bool { return s.state.Load() == Streaming })
	s.watch = newWatch(e.config.StallAfter, time.Now())
	return s
}

// run runs all parts until one fails or ctx ends, and returns when all have ended. When ctx ends, it first
// publishes, records and confirms what was read, within the grace.
//
// So there are two contexts: reading ends with ctx, and work only after the draining. If a part fails, both
// end.
func (s *session) run(ctx context.Context) error {
	work, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	group, work := errgroup.WithContext(work)
	reading, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	defer context.AfterFunc(work, func() { stop(nil) })() // a part that fails ends the reading
	s.publisher.ctx, s.reader.stop, s.recorder.stop = reading, stop, stop

	group.Go(func() error { return s.publisher.chain.Run(work) })
	group.Go(func() error { return s.recorder.run(work) })
	group.Go(func() error { return s.keeper.run(work) })
	group.Go(func() error { return s.guard.run(work) })
	group.Go(func() error { return s.observe(work) })
	err := s.readSlot(reading)
	after := s.ends.afterUnsendable(err, s.reader.decoder)
	if after != 0 {
		err = s.skipUnsendable(reading, after, err)
	}
	err = s.ends.explainReading(err, s.confirmed)
	if cause := context.Cause(reading); isPlannedRestart(cause) {
		err = cause
	}

	// Drain at a stop, before an event that the relay halts at, and when the publication has changed: everything before it is
	// still good. After a failure there is nothing to drain, since the next session starts from the checkpoint.
	switch {
	case s.publisher.halted.Load() != nil || (ctx.Err() != nil && work.Err() == nil):
		s.end(work)
	case isPlannedRestart(err) && work.Err() == nil && after == 0:
		_ = s.drain(work) // the next session finds out what is left
	}
	cancel()
	// The error of a part comes first: what the reader returns then is only its consequence.
	failed := ended(group.Wait())
	if halted := s.publisher.halted.Load(); halted != nil {
		return halted
	}
	return s.ends.explainStream(cmp.Or(failed, ended(err)), true)
}

// readSlot runs the reader. The slot is registered first, so that outbox_emit defers no event once the relay streams.
func (s *session) readSlot(ctx context.Context) error {
	if err := s.recorder.do(ctx, s.recorder.deferred.start); err != nil && ctx.Err() == nil {
		return err
	}
	if s.reader.first.due {
		s.wal.Ask() // so that there is something to take at once
	} else {
		s.reader.streaming()
	}
	return s.wal.Run(ctx, s.reader)
}

// isPlannedRestart reports whether a session ends only so that the next one starts from new facts.
func isPlannedRestart(err error) bool {
	return errors.Is(err, errMissed) || errors.Is(err, tableset.ErrChanged)
}

// endState returns the supervisor's state after this session.
func (s *session) endState() State {
	if s.state.Load() == Stopping {
		return Stopping
	}
	return Starting
}

// end drains the session at a stop.
func (s *session) end(work context.Context) {
	log := s.ends.report.log
	s.state.Store(Stopping)
	events, _ := s.publisher.chain.InFlight()
	log.Info("stopping", "events", events)
	switch err := s.drain(work); {
	case err != nil:
		log.Warn("stopped before everything was published: the next start continues", "error", err)
	case s.publisher.halted.Load() == nil:
		log.Info("stopped", "confirmed_lsn", s.wal.Confirmed().String())
	}
}

// drain publishes, records and confirms what was read, within three quarters of the grace. The rest is for
// closing the connections and the HTTP server. An error says that something is left, which the next start
// resumes.
func (s *session) drain(work context.Context) error {
	grace := s.ends.config.Grace
	ctx, cancel := context.WithTimeoutCause(work, grace/4*3, fmt.Errorf("three quarters of OUTBOX_SHUTDOWN_GRACE (%s) have passed", grace))
	defer cancel()
	defer s.showDraining(ctx, s.ends.config.Bar)()
	drained := s.publisher.chain.Drain(ctx)
	if err := s.recorder.flush(ctx, drained == nil && s.publisher.found.done()); err != nil {
		return err
	}
	if drained != nil {
		return drained
	}
	if s.publisher.halted.Load() != nil {
		return nil // the session is not to be finished: its reader is in the middle of an event
	}
	if err := s.wal.Finish(ctx); err != nil {
		return fmt.Errorf("end the replication session: %w", err)
	}
	return nil
}

// ended returns nil for an error that only says that a part was told to end.
func ended(err error) error {
	if errors.Is(err, context.Canceled) || errors.Is(err, replication.ErrStopped) {
		return nil
	}
	return err
}
