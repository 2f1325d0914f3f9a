// Package relay moves events from a replication slot to a stream, and keeps doing so whatever fails on
// either side. It promises that each committed event is stored in the stream exactly once and in commit
// order, and that the slot's confirmed LSN never passes an event whose outcome isn't durable in Postgres.
//
// A Relay supervises sessions. One session runs at a time, and nothing of it outlives it: after an error
// the next one starts from the checkpoint. What remains in the process is the connection to NATS, the
// metrics, and the little that earlier sessions have shown (past).
//
// # Files
//
//   - Supervisor: relay.go; errors.go and errors_trust.go say which errors waiting can fix, and standby.go checks
//     that a standby could take over. stayup.go waits out fatal errors.
//   - Start of a session: conns_connect.go, conns_server.go and conns.go connect both ends and read the facts; start.go
//     carries out what package recovery decides, with start_recreate.go for a lost slot; start_lookahead.go and
//     start_match.go find out what the stream already has, and start_rival.go whether another outbox publishes there.
//   - Running session: session.go starts the parts and stops them. reader.go and reader_rows.go give events to
//     publisher.go, which sends them. recorder.go records their outcomes with recorder_confirm.go, recorder_rowwriter.go,
//     recorder_refusal.go and recorder_partitions.go, over the SQL connection of recorder_connection.go. housekeeper.go, syncguard.go and watch.go run
//     next to it.
//   - For people: status.go, metrics.go, metrics_types.go, metrics_vitals.go, metrics_lag.go, reports.go, progress.go and
//     tracer.go; examine.go is for doctor.
package relay

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/repeat"
	"outbox-relay/internal/tableset"
	"outbox-relay/internal/transit"
	"outbox-relay/internal/wait"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// Config is what a relay needs to know. It isn't changed after New.
type Config struct {
	Postgres func() (string, error)               // returns the URL; called for each connection, since a password can be rotated
	Dial     pgconn.DialFunc                      // opens the connections to Postgres; nil: replication.Dial
	Table    outbox.Table                         // the outbox, with its slot and publication
	Sink     func(replication.System) sink.Config // gets the Postgres cluster that owns the stream
	Halt     bool                                 // stop before an event that can't be published, instead of parking it
	// ConfirmDelay keeps the slot behind the checkpoint for so long. If the broker loses messages that it
	// has acknowledged, the relay can then read their events again. 0: no delay.
	ConfirmDelay time.Duration
	Grace        time.Duration // how long a stop may take; a quarter of it is left to the rest of the process
	Backfill     bool          // publish the rows that were pending before the slot was created
	BackfillAll  bool          // a first run also publishes pending rows that have a publication time, and doesn't stop
	Housekeeping Housekeeping
	Tracer       Tracer                           // nil: none
	Bar          func(what string, total int) Bar // creates a progress bar on a terminal; nil: the log shows progress
	CheckEvery   time.Duration                    // pause between two checks of a standby whether it could take over; 0: a minute
	StallAfter   time.Duration                    // how long nothing may move before Status.Stalled says so; 0: a minute
	// StayUp makes Run report a fatal error in Status and try again, instead of returning it. Run then also
	// replaces a stalled session.
	StayUp bool
}

// unrecordedBound is how many events may be stored and not recorded yet. It bounds what must be matched
// after a crash. The checkpoint contains it, so a later release can change it.
const unrecordedBound = 1 << 16

// Relay publishes the events of one outbox. It runs one session at a time, and starts the next one after an
// error that waiting can help with. Run uses it from one goroutine; Status may be called from any.
type Relay struct {
	config Config
	report reports
	// phase is what the supervisor does while no session streams.
	phase atomic.Pointer[phase]
	// starting is the step that the start of the present session is at.
	starting work
	// session is the one that streams; nil: none does.
	session atomic.Pointer[session]
	// reached says that the last attempt to connect to Postgres has succeeded.
	reached atomic.Bool
	// client outlives sessions, so that an error in Postgres doesn't cost the connection to NATS; nil: not
	// connected yet.
	client atomic.Pointer[sink.Client]
	// past is what earlier sessions of this process have shown.
	past past
	// vitals is the state of the slot. A standby reads it, too.
	vitals vitals
	// rehearsal checks that a standby could take over.
	rehearsal rehearsal
	// halt is the fatal error that a relay with Config.StayUp waits out.
	halt *haltState
}

// phase is what the supervisor does. It is immutable and replaced as a whole, so that Status never sees
// half of a change.
type phase struct {
	state State
	why   string // why the last session ended, while the next one is to begin; empty: one runs, or none has ended
}

// past is what earlier sessions of this process have shown. Fields that are not atomic belong to the
// goroutine of Run.
type past struct {
	streamed     bool                   // a session has opened the slot, so the configuration was right once: see fatal
	unreadable   *unreadable            // a slot that can't be read any further; nil: none is known
	trial        window.Trial           // how the first event of the last session fared when it was sent alone
	transit      transit.History        // its claims, and where it left the stream
	replicated   bool                   // the last session's server sent only what its standbys had: see recovery.Facts
	tableSecrets map[uint32]event.Proof // of the last session's tables, by OID
	recorded     atomic.Bool            // an outcome was recorded, so the role had the rights for it
	unclean      atomic.Bool            // the process before this one didn't stop cleanly: see Status.Restart
	last         atomic.Pointer[Status] // what the last session left, for Status; nil: there was none
}

// New returns a relay, and registers its metrics: they can be used for one relay only. Nothing runs before
// Run.
func New(config Config, log *slog.Logger, metrics *Metrics) *Relay {
	config.StallAfter = cmp.Or(config.StallAfter, time.Minute)
	config.CheckEvery = cmp.Or(config.CheckEvery, time.Minute)
	causes := newCauses(log)
	halt := &haltState{cause: repeat.New(log)}
	log = slog.New(haltFilter{log.Handler(), halt})
	r := &Relay{config: config, halt: halt, report: reports{log: slog.New(repeat.Quiet(log.Handler(), causes.session)), metrics: metrics, causes: causes}}
	r.rehearsal = rehearsal{config: config, cause: causes.standby, begins: make(chan struct{}, 1), standsBy: func() bool { return r.phase.Load().state == Standby }}
	r.phase.Store(&phase{state: Starting})
	metrics.observe(r)
	if config.Table.Several() {
		metrics.countTables(config.Table.Columns.First)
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
	defer context.AfterFunc(ctx, r.report.causes.session.Forget)() // from now on the log says how the relay stops
	defer r.halt.cause.Forget()
	rehearsing, stop := context.WithCancel(ctx)
	var rehearsals sync.WaitGroup
	rehearsals.Go(func() { r.rehearsal.run(rehearsing) })
	defer rehearsals.Wait()
	defer stop()
	for attempt := 0; ; attempt++ {
		began := time.Now()
		err := withGrants(r.runSupervisedSession(ctx))
		switch {
		case err == nil, ctx.Err() != nil && !r.fatal(err):
			return nil
		case r.fatal(err) && r.config.StayUp:
			if r.pauseAfterFatal(ctx, err) != nil {
				return nil
			}
			continue
		case r.fatal(err):
			r.phase.Store(&phase{Halted, err.Error()})
			return err
		case errors.Is(err, tableset.ErrChanged): // no failure; the pause lets Postgres release the slot
			if attempt = 0; wait.For(ctx, retryDelay(err, 0)) != nil {
				return nil
			}
			continue
		}
		r.report.metrics.sessions.Inc()
		if time.Since(began) > time.Minute || errors.Is(err, window.ErrUnmatched) {
			attempt = 0
		}
		if errors.Is(err, errSlotFree) {
			continue
		}
		r.await(err)
		if wait.For(ctx, retryDelay(err, attempt)) != nil {
			return nil
		}
	}
}

// await records why the relay waits: it stands by, or the last session ended by an error.
func (r *Relay) await(err error) {
	errors.As(err, &r.past.unreadable)
	if errors.Is(err, replication.ErrSlotInUse) {
		r.standBy()
		return
	}
	r.phase.Store(&phase{Starting, err.Error()})
	r.report.causes.session.Again("session ended; retrying", "error", err)
}

// standBy enters the standby phase, and logs that once.
func (r *Relay) standBy() {
	if r.phase.Load().state != Standby {
		r.phase.Store(&phase{state: Standby})
		r.rehearsal.begin()
		r.report.metrics.standbyMatch.Set(0) // the relay that holds the slot reports it
		r.report.log.Info("standing by: another relay holds the slot", "slot", r.config.Table.Slot)
		r.report.causes.session.Over("no longer retrying: another relay holds the slot")
	}
}

// runSession opens a session and runs it. Its connections to Postgres are closed when it returns.
func (r *Relay) runSession(ctx context.Context) error {
	e := newEnds(r.config, r.report)
	defer e.close()
	defer r.starting.end()
	r.starting.begin("connecting to Postgres and NATS")
	if err := r.connect(ctx, e); err != nil {
		return err
	}
	r.starting.begin("opening the slot and reading the checkpoint")
	from, err := open(ctx, e, &r.past)
	if err != nil {
		return err
	}
	defer from.backlog.Close()
	r.past.streamed, r.past.unreadable = true, nil
	r.starting.end()
	r.report.causes.session.Over("session resumed")
	r.phase.Store(&phase{state: Starting})
	s := newSession(e, from, &r.vitals)
	r.session.Store(s)
	defer func() {
		last := Status{}
		s.describe(&last)
		r.past.last.Store(&last)
		r.past.transit.EndSession(s.publisher.chain.Acknowledged())
		r.past.trial = s.publisher.chain.Trial()
		r.past.replicated = s.recorder.seen.replicated.Load()
		r.past.recorded.Store(r.recorded())
		r.phase.Store(&phase{state: s.endState()})
		r.session.Store(nil)
	}()
	return explainOwner(s.run(ctx))
}

// recorded reports whether this process has recorded an outcome. Safe for concurrent use.
func (r *Relay) recorded() bool {
	s := r.session.Load()
	return r.past.recorded.Load() || s != nil && s.recorder.seen.recorded.Load()
}

// connect connects to Postgres and NATS, and checks that they can keep the promise. It waits first while
// another relay holds the slot: a standby occupies no walsender.
func (r *Relay) connect(ctx context.Context, e *ends) error {
	r.reached.Store(false)
	return inTurn(ctx, e.connectAs("outbox-relay recorder"),
		func(context.Context) error { r.reached.Store(true); return nil },
		e.checkServer,
		func(ctx context.Context) error { return e.noteUnlogged(ctx, e.loadTable(ctx)) },
		e.checkSlot, // before the wait: it may be no relay of this database that holds the slot
		func(ctx context.Context) error { return r.awaitSlot(ctx, e) },
		e.connectReplication,
		func(ctx context.Context) error { return r.vitals.look(ctx, e.db.table, e.db.sql, nil) },
		func(ctx context.Context) error { return r.connectNATS(ctx, e) })
}

// connectNATS connects to NATS, unless the connection of an earlier session is still usable.
func (r *Relay) connectNATS(ctx context.Context, e *ends) (err error) {
	if e.client = r.client.Load(); e.client != nil && !e.client.Closed() {
		return nil
	}
	if e.client, err = sink.Connect(ctx, r.config.Sink(e.system), r.report.log); err != nil {
		return err
	}
	if old := r.client.Swap(e.client); old != nil {
		old.Close()
	}
	return nil
}

// awaitSlot waits while another relay holds the slot. It uses the connection that is already open, so a
// standby costs one query every half second. What was checked before a wait may have changed since, so it
// then returns errSlotFree, and the session begins again.
func (r *Relay) awaitSlot(ctx context.Context, e *ends) error {
	for waited := false; ; waited = true {
		slot, err := replication.ReadSlot(ctx, e.db.sql, e.db.table.Slot)
		switch {
		case err != nil && !errors.Is(err, replication.ErrNoSlot):
			return err
		case err == nil && slot.Active:
			r.standBy()
		case waited:
			return errSlotFree
		default:
			return nil
		}
		if err := r.vitals.look(ctx, e.db.table, e.db.sql, nil); err != nil {
			return err
		}
		if err := wait.For(ctx, standbyPause); err != nil {
			return err
		}
	}
}

// errSlotFree says that the other relay has released the slot. The next session begins at once.
var errSlotFree = errors.New("the slot is free")

// standbyPause is how often a standby checks whether the slot is free, and so bounds how fast it takes
// over.
const standbyPause = 500 * time.Millisecond

// fatal reports whether the error ends the relay. That is every error that waiting can't fix. An error of
// the surroundings, such as a wrong password, is a mistake at the first start, and fatal; after a session
// or a rehearsal has succeeded, something has changed, and the relay waits until it is corrected.
func (r *Relay) fatal(err error) bool {
	switch {
	case err == nil, errors.Is(err, context.Canceled):
		return false
	case environmental(err):
		return !r.past.streamed && !r.rehearsal.succeeded.Load()
	case lacksRight(err):
		return !r.past.recorded.Load()
	}
	return !passes(err)
}

// retryDelay returns the pause before the next session. It grows with each attempt, and half of it is
// random. If the slot is in use, it is constant, so that a successor takes over within a second. It also stays
// short while no primary can be reached: such an attempt costs little, and a switchover can end at any moment.
func retryDelay(err error, attempt int) time.Duration {
	if errors.Is(err, replication.ErrSlotInUse) {
		return standbyPause
	}
	longest := sink.Backoff(attempt)
	if isPrimaryAway(err) {
		longest = min(longest, time.Second)
	}
	return time.Duration(float64(longest) * (0.5 + rand.Float64()/2))
}
