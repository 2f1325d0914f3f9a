package relay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"

	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/base/repeat"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/audit"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/housekeeping"
	"outbox-relay/internal/relay/startup"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// Relay publishes the events of one outbox. It runs one session at a time, and starts the next one after an
// error that waiting can help with. Run uses it from one goroutine; Status may be called from any.
type Relay struct {
	config Config
	report telemetry.Reporter
	// phase is what the supervisor does while no session streams.
	phase atomic.Pointer[phase]
	// starting is the step that the start of the present session is at.
	starting telemetry.Activity
	// session is the one that streams; nil: none does.
	session atomic.Pointer[session]
	// reached says that the last attempt to connect to Postgres has succeeded.
	reached atomic.Bool
	// client outlives sessions, so that an error in Postgres doesn't cost the connection to NATS; nil: not
	// connected yet.
	client atomic.Pointer[sink.Client]
	// past is what earlier sessions of this process have shown.
	past startup.Past
	// hasRecorded says that an earlier session has recorded an outcome, so the role had the privileges for it.
	hasRecorded atomic.Bool
	// hasCheckedSettings says that checkSettings has passed. Only the supervisor uses it.
	hasCheckedSettings bool
	// denial is the last session's error if that says that a privilege is missing, and the relay has never recorded an outcome.
	// Only the supervisor uses it, and the next three fields.
	denial error
	// server is the Postgres server that the last session has reached.
	server endpoints.Server
	// handled is the highest LSN up to which a session has had nothing left to do.
	handled pglogrepl.LSN
	// failingSince is when the present series of unexpected errors began, or zero.
	failingSince time.Time
	// lastSession is the state in which the last session ended; nil: there was none.
	lastSession atomic.Pointer[Status]
	// slotStats is the state of the slot. A standby reads it, too.
	slotStats telemetry.SlotStats
	identity  identityMetric
	// meter measures how late the sessions are.
	meter sharedMeter
	// natsFailure is why the latest attempt to make the first connection to NATS has failed, or nil.
	natsFailure atomic.Pointer[error]
	// slotPolledAt is when Postgres last answered that another relay holds the slot, or nil.
	slotPolledAt atomic.Pointer[time.Time]
	// takeover checks that a standby could take over.
	takeover takeoverCheck
	// halt is the state of a relay with Config.StayUp.
	halt haltState
	// refreshing is held during refreshProblems.
	refreshing sync.Mutex
}

// phase is what the supervisor does. It is immutable and replaced as a whole, so that Status never sees
// half of a change.
type phase struct {
	state State
	fatal string // the error with which Run has returned; empty: none
}

// New returns a relay, and registers its metrics: they can be used for one relay only. Nothing runs before
// Run.
func New(config Config, log *slog.Logger, registry prometheus.Registerer) *Relay {
	config.StallAfter = cmp.Or(config.StallAfter, time.Minute)
	config.CheckEvery = cmp.Or(config.CheckEvery, time.Minute)
	r := &Relay{config: config, report: telemetry.NewReporter(log, telemetry.NewMetrics(registry))}
	board := r.report.Board
	// While sessions keep failing, each would log again how well it begins.
	r.report.Log = slog.New(repeat.Quiet(haltFilter{log.Handler(), board, &r.halt.logged}, board.Cause(problem.SessionFailed)))
	r.takeover = takeoverCheck{config: config, board: board, begins: make(chan struct{}, 1), standsBy: func() bool { return r.phase.Load().state == Standby }}
	r.phase.Store(&phase{state: Starting})
	r.observe()
	if config.Table.Several() {
		r.report.Metrics.CountByTable(config.Table.Columns.First)
	}
	return r
}

// clientCounter returns a function that reads a counter of the connection to NATS. Safe for concurrent use.
func (r *Relay) clientCounter(read func(*sink.Client) uint64) func() float64 {
	return func() float64 {
		if client := r.client.Load(); client != nil {
			return float64(read(client))
		}
		return 0
	}
}

// Run relays until ctx ends. That is a clean stop: what was read is published, recorded and confirmed
// within the grace, and Run returns nil. It waits as long as waiting can help, and returns an error if it
// can't, unless Config.StayUp is set. When it returns, its sessions and connections have ended. Call it once.
func (r *Relay) Run(ctx context.Context) error {
	defer func() {
		if client := r.client.Load(); client != nil {
			client.Close()
		}
	}()
	board := r.report.Board
	defer context.AfterFunc(ctx, board.Cause(problem.SessionFailed).Forget)() // from now on the log says how the relay stops
	defer board.Cause(problem.Halted).Forget()
	watching, stop := context.WithCancel(ctx)
	var watchers sync.WaitGroup
	watchers.Go(func() { // its jobs end only with the context
		_ = housekeeping.Run(watching, housekeeping.Job{Step: r.takeover.checkWhileStandby, Wake: r.takeover.begins}, housekeeping.Job{Step: r.pollProblems})
	})
	defer watchers.Wait()
	defer stop()
	for attempt := 0; ; attempt++ {
		began := time.Now()
		before := r.readProgress()
		err := errclass.WithGrantHint(r.runSupervisedSession(ctx))
		after := r.readProgress()
		end := sessionEnd{err: err, at: time.Now(), lasted: time.Since(began), hasAdvanced: after != before}
		err = r.limitRetries(end)
		switch {
		case err == nil, ctx.Err() != nil && !r.isFatal(err):
			return nil
		case r.isFatal(err) && r.config.StayUp:
			if r.pauseAfterFatal(ctx, err) != nil {
				return nil
			}
			continue
		case r.isFatal(err):
			r.phase.Store(&phase{Halted, err.Error()})
			return err
		case errors.Is(err, tableset.ErrChanged), errors.Is(err, errclass.ErrRefillDue), errors.Is(err, errclass.ErrBackfillDue), errors.Is(err, audit.ErrLost):
			// The session hasn't failed. The pause lets Postgres release the slot.
			if attempt = 0; wait.For(ctx, retryDelay(err, 0)) != nil {
				return nil
			}
			continue
		}
		r.report.Metrics.SessionsLost.Inc()
		if end.lasted > steadyAfter || after.recordedEvents > before.recordedEvents || errors.Is(err, window.ErrUnmatched) {
			attempt = 0
		}
		if errors.Is(err, errclass.ErrSlotFree) {
			continue
		}
		r.noteSessionEnd(err)
		if wait.For(ctx, retryDelay(err, attempt)) != nil {
			return nil
		}
	}
}

// noteSessionEnd records why the relay waits: it stands by, or the last session ended by an error.
func (r *Relay) noteSessionEnd(err error) {
	errors.As(err, &r.past.Unreadable)
	if errors.Is(err, replication.ErrSlotInUse) {
		r.standBy()
		return
	}
	if postgres.IsLockConflict(err) {
		err = fmt.Errorf("%w: the relay waits for the transaction that holds the lock: pg_locks has its process id", err)
	}
	if errclass.Of(err).Is(errclass.PermissionDenied) && r.chooseReaction(err) == retryForAWhile {
		r.denial = err
	}
	r.report.Board.Raise(problem.SessionFailed, "", "error", adviseWaiting(r.server.ExplainWalsender(err)))
	r.phase.Store(&phase{state: Starting})
}

// standBy enters the standby phase, and logs that once.
func (r *Relay) standBy() {
	if r.phase.Load().state != Standby {
		r.takeover.checked.Store(false)
		r.phase.Store(&phase{state: Standby})
		// The problems that this relay has seen are now those of the relay that holds the slot.
		r.report.Board.Withdraw(slices.DeleteFunc(slices.Clone(problem.Kinds), func(k *problem.Kind) bool { return k == problem.Halted })...)
		r.takeover.wake()
		r.report.Metrics.StandbyMatch.Set(0) // the relay that holds the slot reports it
		r.report.Log.Info("standing by: another relay holds the slot", "slot", r.config.Table.Slot)
		r.report.Board.Cause(problem.SessionFailed).Over("no longer retrying: another relay holds the slot")
	}
}

// runSession opens a session and runs it. Its connections to Postgres are closed when it returns.
func (r *Relay) runSession(ctx context.Context) error {
	config := r.config.endpoints()
	config.Backends = new(endpoints.Backends)
	e := endpoints.New(config, r.report)
	defer e.Close()
	probing, stopProbing := context.WithCancel(ctx)
	var prober sync.WaitGroup
	prober.Go(func() { r.closeLostConnections(probing, config) })
	defer prober.Wait()
	defer stopProbing()
	defer r.starting.End()
	r.starting.Begin("connecting to Postgres and NATS")
	if err := r.connect(ctx, e); err != nil {
		return err
	}
	r.starting.Begin("opening the slot and reading the checkpoint")
	r.past.Clearance = r.takeover.recentClearance()
	from, err := startup.Open(ctx, e, &r.past, r.config.BackfillAll)
	if err != nil {
		return err
	}
	defer from.Backlog.Close()
	r.past.Streamed, r.past.Unreadable, r.past.Halted = true, nil, false
	r.starting.End()
	r.report.Board.Clear(problem.SessionFailed, "")
	r.phase.Store(&phase{state: Starting})
	s := r.newSession(e, from)
	r.session.Store(s)
	defer func() {
		last := Status{}
		s.describe(&last)
		r.lastSession.Store(&last)
		r.past.Trial = s.sender.Trial()
		recorder := s.recorder.State()
		r.past.Replicated, r.past.LastSent = recorder.Replicated, max(r.past.LastSent, recorder.LastCommit)
		r.handled = max(r.handled, s.tracker.Safe())
		r.hasRecorded.Store(r.recorded())
		r.phase.Store(&phase{state: s.endState()})
		r.refreshing.Lock() // so that nobody raises a problem of this session after its end
		defer r.refreshing.Unlock()
		r.session.Store(nil)
		r.report.Board.Withdraw(sessionProblems...)
	}()
	err = s.run(ctx)
	r.past.HasSeenLoss = errors.Is(err, audit.ErrLost)
	return endpoints.ExplainOwner(err)
}

// recorded reports whether this process has recorded an outcome. Safe for concurrent use.
func (r *Relay) recorded() bool {
	s := r.session.Load()
	return r.hasRecorded.Load() || s != nil && s.recorder.State().HasRecorded
}

// connect connects to Postgres and NATS, and checks that they can keep the promise. It waits first while
// another relay holds the slot: a standby occupies no walsender.
func (r *Relay) connect(ctx context.Context, e *endpoints.Conns) error {
	r.reached.Store(false)
	return endpoints.InOrder(ctx, e.ConnectAs("outbox-relay recorder"),
		func(context.Context) error { r.reached.Store(true); return nil },
		func(ctx context.Context) error {
			r.identity.refresh(ctx, e.DB.SQL, r.config.Table, r.config.Sink(replication.System{}).Stream.Name)
			return nil
		},
		e.CheckServer,
		func(context.Context) error { r.server = e.Server; return nil },
		untilUnlocked(e, func(ctx context.Context) error { return e.NoteUnlogged(ctx, e.LoadTables(ctx)) }),
		untilUnlocked(e, func(ctx context.Context) error { return r.checkSettings(ctx, e) }),
		func(ctx context.Context) error { return r.verifyDenial(ctx, e) },
		e.CheckSlot, // before the wait: it may be no relay of this database that holds the slot
		func(ctx context.Context) error { return r.awaitSlot(ctx, e) },
		e.ConnectReplication,
		func(ctx context.Context) error { return r.slotStats.Refresh(ctx, e.DB.Table, e.DB.SQL, nil) },
		func(ctx context.Context) error { return r.connectNATS(ctx, e) })
}

// checkSettings finds settings that don't fit the role or the rows, before this process publishes its first event. Later, the
// statements that fail report a missing privilege.
func (r *Relay) checkSettings(ctx context.Context, e *endpoints.Conns) error {
	if r.hasCheckedSettings {
		return nil
	}
	err := e.CheckPrivileges(ctx, r.config.Housekeeping.Uses())
	if err == nil && !e.DB.Table.Several() {
		err = inspect.CheckLargeObjectsIfAllowed(ctx, e.DB.SQL, e.DB.Table)
	}
	r.hasCheckedSettings = err == nil
	return err
}

// verifyDenial returns a fatal error if the last session was denied a privilege, and the catalog agrees that one is missing. The
// SQLSTATE alone doesn't show that: Postgres also uses it for a file that it can't open.
func (r *Relay) verifyDenial(ctx context.Context, e *endpoints.Conns) error {
	denial := r.denial
	if denial == nil {
		return nil
	}
	r.denial = nil
	missing, _, err := e.DB.Tables.Usable().MissingGrants(ctx, e.DB.SQL, outbox.Uses{})
	if err != nil || len(missing) == 0 {
		return err
	}
	return &fault.Error{What: denial.Error(), Cause: errclass.ErrPrivilegeMissing}
}

// connectNATS connects to NATS, unless the connection of an earlier session is still usable.
func (r *Relay) connectNATS(ctx context.Context, e *endpoints.Conns) (err error) {
	if e.Client = r.client.Load(); e.Client != nil && !e.Client.Closed() {
		return nil
	}
	defer r.natsFailure.Store(nil)
	ctx = wait.WithObserver(ctx, func(failure error) { r.natsFailure.Store(&failure) })
	if e.Client, err = sink.Connect(ctx, r.config.Sink(e.System), r.report.Log); err != nil {
		return err
	}
	if old := r.client.Swap(e.Client); old != nil {
		old.Close()
	}
	return nil
}

// awaitSlot waits while another relay holds the slot. It uses the connection that is already open, so a
// standby costs one query every half second. What was checked before a wait may have changed since, so it
// then returns errclass.ErrSlotFree, and the session begins again.
func (r *Relay) awaitSlot(ctx context.Context, e *endpoints.Conns) error {
	for waited := false; ; waited = true {
		slot, err := replication.ReadSlot(ctx, e.DB.SQL, e.DB.Table.Slot)
		switch {
		case err != nil && !errors.Is(err, replication.ErrNoSlot):
			return err
		case err == nil && slot.Active:
			r.slotPolledAt.Store(new(time.Now()))
			r.standBy()
		case waited:
			return errclass.ErrSlotFree
		default:
			return nil
		}
		if err := r.slotStats.Refresh(ctx, e.DB.Table, e.DB.SQL, nil); err != nil {
			return err
		}
		if err := wait.For(ctx, standbyPause); err != nil {
			return err
		}
	}
}

// standbyPause is how often a standby checks whether the slot is free, and so bounds how fast it takes
// over.
const standbyPause = 500 * time.Millisecond
