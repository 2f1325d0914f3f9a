package relay

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"golang.org/x/sync/errgroup"

	"outbox-relay/checkpoint"
	"outbox-relay/decoder"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/event"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/audit"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/housekeeping"
	"outbox-relay/internal/relay/pipeline"
	"outbox-relay/internal/relay/recording"
	"outbox-relay/internal/relay/startup"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/window"
)

// session is one run of the pipeline, from its start to whatever ends it. Nothing of it outlives it: the
// next session starts from the checkpoint.
//
// Data goes one way round. The replication session hands each message to the pipeline, whose sender sends the
// events. Their outcomes go through the tracker to the recorder, which writes them together with the checkpoint
// and then confirms the LSN to the slot.
type session struct {
	config    Config
	began     time.Time
	report    telemetry.Reporter
	conns     *endpoints.Conns        // the connections, which the parts below now own
	wal       *replication.Session    // reads from the slot, and confirms
	confirmed pglogrepl.LSN           // the slot's confirmed LSN when reading began
	failures  *endpoints.SlotFailures // the supervisor's, whose goroutine also reads the slot

	decoder   *decoder.Decoder   // the pipeline's, which the session reads only after the reading has ended
	pipeline  *pipeline.Pipeline // runs in the goroutine of run; sender, recorder and jobs have their own
	sender    sink.Sender
	auditor   *audit.Auditor
	tracker   *checkpoint.Tracker
	recorder  *recording.Recorder
	recording telemetry.Activity // the recorder's present use of its connection
	gate      *recording.CommitGate
	sweeper   *housekeeping.Sweeper
	keeper    *housekeeping.Housekeeper
	guard     *housekeeping.SyncGuard
	watch     *watch
	meter     *sharedMeter         // the supervisor's
	slotStats *telemetry.SlotStats // the supervisor's
	prober    walProber
	probedAt  atomic.Pointer[time.Time] // when Postgres last answered a probe; nil: it hasn't yet
	jobs      []housekeeping.Job        // all periodic work

	limits window.Limits // of the events in flight, for Status
	state  atomic.Value  // State: Backfilling, Streaming or Stopping
}

// streamLookEvery is how often the stream's configuration is checked while nothing fails: it may have been
// changed to one that acknowledges messages without keeping them.
const streamLookEvery = 30 * time.Second

// newSession creates the parts of a session and connects them. Nothing runs before run.
func (r *Relay) newSession(conns *endpoints.Conns, from startup.Point) *session {
	config := r.config
	slotStats := &r.slotStats
	s := &session{config: config, report: conns.Report, conns: conns, wal: from.WAL, confirmed: from.Confirmed, failures: &r.past.SlotFailures,
		began: time.Now(), meter: &r.meter, slotStats: slotStats, prober: walProber{lease: postgres.OnTimeLease{Slot: conns.DB.Table.Slot}},
		decoder: conns.DB.NewDecoder(from.Checkpoint.Position), watch: newWatch(config.StallAfter, time.Now()),
		tracker: checkpoint.NewTracker(MaxUnrecorded, from.Checkpoint.Sequence, from.WAL.Confirmed())}
	s.state.Store(Backfilling)
	s.guard = housekeeping.NewSyncGuard(conns.Config, s.report, s.wal, &s.recording)
	s.recorder = recording.New(recording.Config{DB: conns.DB, Report: s.report, Outbox: conns.Outbox(), Tracker: s.tracker,
		Slot: s.wal, Guard: s.guard, SlotStats: slotStats, Activity: &s.recording,
		Checkpoint: from.Checkpoint, Earlier: from.Earlier, UnreadInserts: from.Facts.UnreadInserts, ConfirmDelay: config.ConfirmDelay,
		IsStreamInDoubt: func() bool { return s.sender.IsStreamInDoubt() }})
	s.connectPipeline(from)
	s.keeper = housekeeping.NewHousekeeper(housekeeping.Config{Endpoints: conns.Config, Report: s.report, Tables: conns.DB.Tables.Usable().All(),
		Retention: config.Housekeeping.Retention, Retries: config.Housekeeping.Retries,
		Limits: s.sender, RecorderIdle: s.recorder.IdleLock(), IsStreaming: func() bool { return s.state.Load() == Streaming }})
	s.jobs = slices.Concat(s.keeper.Jobs(), housekeeping.NewTableWatch(s.recorder, s.report, slotStats).Jobs(), []housekeeping.Job{
		{Step: s.recorder.WriteLeftovers},
		{Step: s.recorder.NoteOtherMarks},
		{Step: s.recorder.CheckUnread},
		{Step: s.recorder.EmitDeferred, Wake: s.recorder.DeferredAdded()},
		{Step: s.pipeline.ReleaseFollowers, Wake: s.pipeline.ReleaseWanted()},
		{Step: s.guard.Guard},
		{Step: s.auditor.JudgeWatch, Wake: s.auditor.VerdictDue()},
		{Step: s.auditor.Recheck},
		{Step: s.auditor.CheckForLoss},
		{Step: s.observe},
		{Step: s.probeWAL},
		{Step: s.watchLocks},
	})
	if s.sweeper = housekeeping.NewSweeper(conns, s.pipeline); conns.DB.Table.Columns.FollowsRows && !conns.DB.Tables.Interim {
		s.jobs = append(s.jobs, housekeeping.Job{Step: s.sweeper.Step, Wake: s.pipeline.SweepWanted()})
	}
	return s
}

// connectPipeline creates the pipeline and its sender.
func (s *session) connectPipeline(from startup.Point) {
	db, stream, config := s.conns.DB, s.conns.Stream, s.config.Sink(s.conns.System)
	config.Message.Columns = db.Table.Columns
	config.Message.Source = from.Source
	s.limits = window.Limits{Messages: config.MaxInflight, Bytes: config.MaxBytes}
	origin := sink.Origin{Stream: stream, Message: config.Message, Foreign: from.Checkpoint.Foreign, Others: from.Checkpoint.Others,
		Newcomer: from.Newcomer, Trial: from.Trial, InTransit: from.Earlier, Shifted: from.Found.Shifted(), LookEvery: streamLookEvery}
	if stream.Name == route.AnyStream { // events are sent again whatever a restored checkpoint says, and no late copy matters
		origin.InTransit.Events, from.Earlier = MaxUnrecorded, window.InTransit{}
	}
	s.gate = recording.NewCommitGate(s.recorder, s.conns)
	duplicateWindow := stream.DuplicateWindow()
	if config.Message.IDHeader == "Outbox-Id" {
		duplicateWindow = 0
	}
	var backlog pipeline.Backlog // stays nil without a backfill
	if from.Backlog != nil {
		backlog = from.Backlog
	}
	s.pipeline = pipeline.New(pipeline.Config{
		Journal: s.recorder, StreamJournal: s.recorder, Gate: s.gate,
		Rows:        recording.NewRows(s.gate, db, s.conns.Config.Backfill),
		BacklogList: recording.NewBacklogList(s.recorder), Catalog: recording.NewCatalog(s.recorder), LostList: recording.NewLostList(s.recorder),
		HoldList: recording.NewHoldList(s.recorder), Holds: from.Holds,
		Tracer:  &tracing{tracer: s.config.Tracer, onDone: s.config.OnDone, message: config.Message},
		Tracker: s.tracker, Decoder: s.decoder, Report: s.report, Terminal: s.config.Terminal,
		Message:    config.Message,
		CheckPlace: func() error { return s.failures.Check(s.place()) },
		NewSender: func(listener pipeline.Listener) pipeline.Sender {
			s.auditor = s.newAuditor(from, config.Stream, listener)
			s.sender = s.conns.Client.NewSender(origin, listener, s.auditor)
			return s.sender
		},
		OnStreaming: func(after event.Position) {
			s.state.Store(Streaming)
			s.report.Log.Info("streaming", "slot", db.Table.Slot, "stream", stream.Name, "position", after.String(), "sequence", stream.Last)
		},
		Tables: db.Tables.Usable(), Signers: db.Tables.Signers(), Interim: db.Tables.Interim, Halt: s.config.Halt,
		Checkpoint: from.Checkpoint, Batch: from.Batch, Backlog: backlog, Replacements: from.Replacements, OnlyRecords: from.OnlyRecords,
		PostponesRefill: from.PostponesRefill, BackfillAfter: from.BackfillAfter,
		Found: from.Found, Unmatched: from.Unmatched, Earlier: from.Earlier, Stream: stream, HasRegularPublisher: from.HasRegularPublisher,
		RecordedBefore: from.RecordedBefore, TakesOver: from.TakesOver, Changes: from.Changes, DuplicateWindow: duplicateWindow,
	})
}

func (s *session) newAuditor(from startup.Point, stream sink.StreamConfig, listener pipeline.Listener) *audit.Auditor {
	config := audit.Config{Client: s.conns.Client, Report: s.report, UseFacts: s.recorder.UseFacts, Patterns: strings.Fields(stream.Subjects),
		Facts: from.Facts, Checkpoint: from.Checkpoint, Found: from.Found, Resending: from.Resending, Handled: s.tracker.Safe,
		MayReuseSequences: from.MayReuseSequences, Waited: from.InspectionTime,
		UseStore: s.recorder.UseStore, ChecksForLoss: stream.Name != route.AnyStream && !from.OnlyRecords, FirstReading: from.FirstReading}
	if stream.Name == route.AnyStream {
		config.RecentSubjects = listener.RecentSubjects
	}
	return audit.New(config)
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
	defer s.gate.Close()
	defer context.AfterFunc(work, func() { stop(nil) })() // a part that fails ends the reading

	group.Go(func() error { return s.sender.Run(work) })
	group.Go(func() error { return s.auditor.Run(work) })
	group.Go(func() error { return s.recorder.Run(work, stop) })
	group.Go(func() error {
		defer s.keeper.Close()
		defer s.sweeper.Close()
		return housekeeping.Run(work, s.jobs...)
	})
	err := s.readSlot(reading, stop)
	err = s.failures.Judge(s.place(), err)
	after := s.conns.AfterUnsendable(err)
	switch {
	case after != 0:
		err = s.skipUnsendable(reading, after, err)
	case endpoints.IsPermanent(err, errclass.NoPublication): // the slot is about to be replaced
		err = cmp.Or(s.finishReadEvents(reading), err)
	case errclass.Of(err).Is(errclass.WalsenderFailed):
		s.drainAfterFailure(reading)
	}
	err = s.conns.ExplainReading(err, s.confirmed)
	if cause := context.Cause(reading); errclass.Of(cause).Is(errclass.PlannedRestart) {
		err = cause
	}

	// Drain at a stop, before an event that the relay halts at, and when the publication has changed: everything before it is
	// still good. After a failure there is nothing to drain, since the next session starts from the checkpoint.
	switch {
	case s.pipeline.Halted() != nil || (ctx.Err() != nil && work.Err() == nil):
		s.drainAtStop(work)
	case errclass.Of(err).Is(errclass.PlannedRestart) && work.Err() == nil && after == 0:
		_ = s.drain(work) // the next session finds out what is left
	}
	cancel()
	// The error of a part comes first: what the reader returns then is only its consequence.
	failed := ignoreStopped(group.Wait())
	if halted := s.pipeline.Halted(); halted != nil {
		return halted
	}
	return s.conns.ExplainStream(cmp.Or(failed, ignoreStopped(err)), true)
}

// readSlot runs the pipeline. The slot is registered first, so that outbox_emit defers no event once the relay streams.
func (s *session) readSlot(ctx context.Context, stop context.CancelCauseFunc) error {
	if err := s.recorder.RegisterSlot(ctx); err != nil && ctx.Err() == nil {
		return err
	}
	if err := s.gate.Open(ctx); err != nil && ctx.Err() == nil {
		return err
	}
	stopAnswering, err := s.conns.Client.AnswerCopies(s.conns.Identity, s.hasLivingDatabase)
	if err != nil {
		return err
	}
	defer stopAnswering()
	return s.pipeline.Read(ctx, stop, s.wal)
}

// hasLivingDatabase reports whether Postgres has answered lately. A relay whose primary is dead must not block the new
// primary's relay. Safe for concurrent use.
func (s *session) hasLivingDatabase() bool {
	probed := s.probedAt.Load()
	return probed != nil && time.Since(*probed) < 2*walProbePause
}

// place returns how far the pipeline has read. Only the goroutine of run may call it.
func (s *session) place() endpoints.SlotPlace { return s.conns.PlaceOf(s.decoder, s.confirmed) }

// drainAfterFailure publishes and records the transactions that came before an error of the walsender. If that error ends every
// session, they would otherwise wait, too. It ignores its own errors, since the next session resumes whatever is left.
func (s *session) drainAfterFailure(reading context.Context) {
	if s.pipeline.FlushWholeTransactions() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(reading, s.config.Grace)
	defer cancel()
	_ = s.drainEvents(ctx)
}

// drainEvents waits for the events in flight, and records their outcomes.
func (s *session) drainEvents(ctx context.Context) error {
	drained := s.sender.Drain(ctx)
	return cmp.Or(s.recorder.Flush(ctx, drained == nil && s.pipeline.HasPassedFound()), drained)
}

// finishReadEvents publishes and records all events that came before a permanent failure of the walsender.
func (s *session) finishReadEvents(ctx context.Context) error {
	if err := s.pipeline.Finish(); err != nil {
		return err
	}
	return s.recorder.Flush(ctx, s.pipeline.HasPassedFound())
}

// endState returns the supervisor's state after this session.
func (s *session) endState() State {
	if s.state.Load() == Stopping {
		return Stopping
	}
	return Starting
}

// drainAtStop drains the session at a stop.
func (s *session) drainAtStop(work context.Context) {
	log := s.report.Log
	s.state.Store(Stopping)
	events, _ := s.sender.InFlight()
	log.Info("stopping", "events", events)
	// A long queue would outlast the grace, and the stop would cut off an event that was sent. The rest stays in the slot instead.
	defer time.AfterFunc(s.config.Grace/3, s.sender.DropQueued).Stop()
	switch err := s.drain(work); {
	case err != nil:
		log.Warn("stopped before everything was published: the next start continues", "error", err)
	case s.pipeline.Halted() == nil:
		log.Info("stopped", "confirmed_lsn", s.wal.Confirmed().String())
	}
}

// drain publishes, records and confirms what was read, within three quarters of the grace. The rest is for
// closing the connections and the HTTP server. An error says that something is left, which the next start
// resumes.
func (s *session) drain(work context.Context) error {
	grace := s.config.Grace
	ctx, cancel := context.WithTimeoutCause(work, grace/4*3, fmt.Errorf("three quarters of OUTBOX_SHUTDOWN_GRACE (%s) have passed", grace))
	defer cancel()
	defer s.showDraining(ctx)()
	if err := s.drainEvents(ctx); err != nil {
		return err
	}
	if s.pipeline.Halted() != nil {
		return nil // the session is not to be finished: its reader is in the middle of an event
	}
	if err := s.wal.Finish(ctx); err != nil {
		return fmt.Errorf("end the replication session: %w", err)
	}
	return nil
}

// ignoreStopped returns nil for an error that only says that a part was told to end.
func ignoreStopped(err error) error {
	if errclass.Of(err).Is(errclass.Stopped) {
		return nil
	}
	return err
}

// drainLook is how often the progress of draining is updated.
const drainLook = 100 * time.Millisecond

// showDraining shows how many of the events that were read still wait to be recorded, until stop is called.
// stop returns once nothing more is shown.
func (s *session) showDraining(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	total, ended := s.tracker.Len(), make(chan struct{})
	go func() {
		defer close(ended)
		p := telemetry.NewProgress(s.config.Terminal, "stopping", total)
		defer p.End()
		for wait.For(ctx, drainLook) == nil {
			if left := s.tracker.Len(); p.Set(max(0, total-left)) {
				s.report.Log.Info("still stopping", "events", left)
			}
		}
	}()
	return func() { cancel(); <-ended }
}
