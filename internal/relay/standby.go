package relay

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/internal/relay/startup"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

const (
	takeoverLimit     = 30 * time.Second // for one check with both ends
	takeoverNATSLimit = 5 * time.Second  // for connecting to NATS in it
	// recheck is the pause after a check that failed, so that a correction shows soon.
	recheck = 10 * time.Second
	// handoverLimit is how long a rolling update may take to stop the old relay, after the spare has last shown that it is ready.
	handoverLimit = 2 * time.Minute
)

// takeoverCheck checks again and again whether this relay could take over, while another one holds the slot. A
// standby that could not should be noticed before it is needed. It is a job with its own connections, so the
// wait for the slot is never delayed.
type takeoverCheck struct {
	config    Config // that of the relay
	board     *problem.Board
	standsBy  func() bool   // whether the relay stands by now
	begins    chan struct{} // receives when the relay begins to stand by; has room for one
	checked   atomic.Bool   // a check has ended since the relay began to stand by
	succeeded atomic.Bool   // one has succeeded, so the configuration was right once: see Relay.isFatal
	// clearance is that of the last check that has succeeded, or nil.
	clearance atomic.Pointer[startup.Clearance]
}

// recentClearance returns the clearance if a rolling update can still rely on it, and otherwise nil.
func (r *takeoverCheck) recentClearance() *startup.Clearance {
	clearance := r.clearance.Load()
	if clearance == nil || time.Since(clearance.At) > r.config.CheckEvery+handoverLimit {
		return nil
	}
	return clearance
}

// wake has the next check begin at once.
func (r *takeoverCheck) wake() {
	select {
	case r.begins <- struct{}{}:
	default:
	}
}

// isReady reports whether the last check has succeeded.
func (r *takeoverCheck) isReady() bool { return r.checked.Load() && !r.board.Has(problem.NoTakeover) }

// checkWhileStandby is the step of the job: it makes one check if the relay stands by.
func (r *takeoverCheck) checkWhileStandby(ctx context.Context) (time.Duration, error) {
	if !r.standsBy() {
		return r.config.CheckEvery, nil
	}
	err := postgres.RetryLocked(ctx, postgres.CommandLockLimit, func() error { return r.checkOnce(ctx) })
	if !r.standsBy() || ctx.Err() != nil {
		return r.config.CheckEvery, nil
	}
	defer r.checked.Store(true)
	if err != nil {
		r.board.Raise(problem.NoTakeover, "", "error", adviseWaiting(err))
		return min(r.config.CheckEvery, recheck), nil
	}
	r.succeeded.Store(true)
	r.board.Clear(problem.NoTakeover, "")
	return r.config.CheckEvery, nil
}

// checkOnce makes one check. It tries everything that a takeover needs except the slot itself, with the
// checks of a start, and creates and claims nothing.
func (r *takeoverCheck) checkOnce(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, takeoverLimit)
	defer cancel()
	e := Examine(r.config)
	defer e.Close()
	facts, clearance, err := e.checkTakeoverInPostgres(ctx)
	if err != nil {
		return errclass.WithGrantHint(err)
	}
	if err := e.checkTakeoverInNATS(ctx, facts, r.config.Sink(e.conns.System).Stream.Create); err != nil {
		return err
	}
	r.clearance.Store(clearance)
	return nil
}

// checkTakeoverInPostgres makes the checks of a start in Postgres, and returns the facts for those of the stream.
func (e *Examination) checkTakeoverInPostgres(ctx context.Context) (f recovery.Facts, _ *startup.Clearance, err error) {
	if _, err := e.Postgres(ctx); err != nil {
		return f, nil, err
	}
	if err := endpoints.InOrder(ctx, e.conns.CheckServer, e.conns.LoadTables, e.conns.ConnectReplication, e.checkGrants, e.conns.CheckSlot); err != nil {
		return f, nil, err
	}
	e.conns.Walsender.Close() // the walsenders are limited, and others may need this one
	if f, err = e.Facts(ctx); err != nil {
		return f, nil, err
	}
	if err := e.AddPublication(ctx, &f); err != nil {
		return f, nil, err
	}
	plan, err := recovery.Decide(f)
	if err != nil {
		return f, nil, err
	}
	if err := e.CheckSource(ctx); err != nil {
		return f, nil, err
	}
	clearance, err := startup.CheckRowsAsSpare(ctx, e.conns, plan)
	return f, clearance, err
}

// checkGrants checks the rights that a start needs later than a check comes: those of recording and of
// the enabled housekeeping.
func (e *Examination) checkGrants(ctx context.Context) error {
	missing, _, err := e.conns.DB.Tables.Usable().MissingGrants(ctx, e.conns.DB.SQL, e.uses)
	if err != nil || len(missing) == 0 {
		return err
	}
	sql := strings.Join(missing, "; ")
	return &fault.Error{What: "the role lacks rights on the relay's tables", Remedy: "as the table's owner, " + sql, SQL: sql}
}

// checkTakeoverInNATS checks that this relay may publish to the stream and read it, and that the stream has what
// the checkpoint says. create says that a missing stream may be created; then it checks the right to do so.
func (e *Examination) checkTakeoverInNATS(ctx context.Context, f recovery.Facts, create bool) error {
	connecting, cancel := context.WithTimeout(ctx, takeoverNATSLimit)
	defer cancel()
	client, err := e.NATS(connecting)
	if err != nil {
		return err
	}
	owner := e.conns.Config.Sink(e.conns.System).Stream
	if owner.Name == route.AnyStream {
		return checkLookups(ctx, client.View(), owner)
	}
	known := provenance.NeedsStream(f.Checkpoint)
	described, err := client.Describe(ctx, owner)
	forgotten := provenance.CheckForgottenMode(f.Checkpoint, owner)
	switch {
	case errors.Is(err, sink.ErrNoStream) && forgotten != nil:
		return forgotten
	case errors.Is(err, sink.ErrNoStream) && create && !known:
		return client.TryCreate(ctx, owner)
	case err != nil:
		return e.conns.ExplainStream(err, known)
	}
	if err := cmp.Or(described.Faults.First(), e.checkMayPublish(ctx, described), client.TryRead(ctx, described.Stream)); err != nil {
		return err
	}
	if f.Checkpoint != nil && f.Checkpoint.Stream == route.AnyStream { // a takeover would change the mode
		if err := e.CheckStreamUnused(ctx, described.Stream); err != nil {
			return err
		}
	}
	if err := e.AddStream(ctx, &f); err != nil {
		return err
	}
	_, err = recovery.Decide(f)
	return err
}

// checkLookups returns an error if a relay with OUTBOX_STREAM_MODE=any would hold its events, or would get no acks.
func checkLookups(ctx context.Context, view *streamview.Stream, owner sink.StreamConfig) error {
	_, err := view.NewLookup().ListNames(ctx, cmp.Or(owner.Subjects, streamview.AnySubject))
	if route.IsUnreadable(err) {
		return nil
	}
	return err
}

// checkMayPublish returns an error if NATS would deny this relay's events. If that can't be checked, the relay stays ready.
func (e *Examination) checkMayPublish(ctx context.Context, stream sink.Description) error {
	config := e.conns.Config.Sink(e.conns.System)
	patterns := strings.Fields(config.Stream.Subjects)
	if len(patterns) == 0 {
		patterns = stream.Config.Subjects
	}
	_, err := e.conns.Client.View().CheckPublish(ctx, patterns, func() (rows []streamview.RowSubject) {
		// A table that can't be read at present adds no subjects.
		samples, _ := rowread.SampleSubjects(ctx, e.conns.DB.SQL, e.conns.DB.Tables.Usable(), config.Message)
		for _, sample := range samples {
			if !sample.IsParked && route.MatchesAny(patterns, sample.Subject) {
				rows = append(rows, streamview.RowSubject{Subject: sample.Subject, Shape: route.ShapeOf(sample.Subject, patterns)})
			}
		}
		return rows
	})
	if denial, ok := errors.AsType[*streamview.Denial](err); ok {
		// The probes serve this text without a token, so it names no subject of a row.
		remedy := "grant the permission to this relay's user; `outbox-relay doctor` with its variables names the subject"
		if denial.TestSubject != "" {
			remedy = "only a test subject was tried: grant this relay's user " + streamview.UserInfoSubject + " for an exact check"
		}
		return &fault.Error{What: "NATS denies publishing on some or all of " + strings.Join(patterns, ", "), Remedy: remedy, Cause: denial}
	}
	if errors.Is(err, streamview.ErrUnchecked) {
		return nil
	}
	return err
}
