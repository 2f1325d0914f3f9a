package relay

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/repeat"
	"outbox-relay/recovery"
	"outbox-relay/sink"
)

const (
	rehearsalLimit = 30 * time.Second // for one rehearsal with both ends
	rehearsalNATS  = 5 * time.Second  // for connecting to NATS in it
	// recheck is the pause after a rehearsal that failed, so that a correction shows soon.
	recheck = 10 * time.Second
)

// rehearsal checks again and again whether this relay could take over, while another one holds the slot. A
// standby that could not should be noticed before it is needed. It runs in its own goroutine with its own
// connections, so the wait for the slot is never delayed.
type rehearsal struct {
	config    Config                    // that of the relay
	cause     *repeat.Cause             // reports failures
	standsBy  func() bool               // whether the relay stands by now
	begins    chan struct{}             // receives when the relay begins to stand by; has room for one
	last      atomic.Pointer[rehearsed] // the last result; nil: none since the relay began to stand by
	succeeded atomic.Bool               // one has succeeded, so the configuration was right once: see Relay.fatal
}

// rehearsed is the result of a rehearsal. why says what prevents a takeover; empty: nothing does.
type rehearsed struct{ why string }

// begin starts the rehearsals, because the relay stands by from now on. It forgets the last result.
func (r *rehearsal) begin() {
	r.last.Store(nil)
	select {
	case r.begins <- struct{}{}:
	default:
	}
}

// couldNot says why a standby isn't ready, or not known to be; empty: it is ready.
func (r *rehearsal) couldNot() string {
	switch last := r.last.Load(); {
	case last == nil:
		return "checking whether it can take over"
	case last.why != "":
		return "not ready to take over: " + last.why
	}
	return ""
}

// run rehearses whenever the relay stands by, until ctx ends.
func (r *rehearsal) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.begins:
		}
		for r.standsBy() && ctx.Err() == nil {
			err := r.once(ctx)
			if r.standsBy() && ctx.Err() == nil {
				r.tell(err)
			}
			pause := r.config.CheckEvery
			if err != nil {
				pause = min(pause, recheck)
			}
			r.await(ctx, pause)
		}
		r.cause.Forget()
	}
}

// await waits for pause, or until the relay begins to stand by again.
func (r *rehearsal) await(ctx context.Context, pause time.Duration) {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	case <-r.begins:
	}
}

// tell records and reports the result of a rehearsal.
func (r *rehearsal) tell(err error) {
	if err == nil {
		r.succeeded.Store(true)
		r.last.Store(&rehearsed{})
		r.cause.Over("ready to take over again")
		return
	}
	r.last.Store(&rehearsed{why: err.Error()})
	r.cause.Again("not ready to take over", "error", err)
}

// once makes one rehearsal. It tries everything that a takeover needs except the slot itself, with the
// checks of a start, and creates and claims nothing.
func (r *rehearsal) once(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, rehearsalLimit)
	defer cancel()
	e := Examine(r.config)
	defer e.Close()
	facts, err := e.rehearsePostgres(ctx)
	if err != nil {
		return withGrants(err)
	}
	return e.rehearseNATS(ctx, facts, r.config.Sink(e.ends.system).Stream.Create)
}

// rehearsePostgres makes the checks of a start in Postgres, and returns the facts for those of the stream.
func (e *Examination) rehearsePostgres(ctx context.Context) (f recovery.Facts, err error) {
	if _, err := e.Postgres(ctx); err != nil {
		return f, err
	}
	if err := inTurn(ctx, e.ends.checkServer, e.ends.loadTable, e.ends.connectReplication, e.checkGrants, e.ends.checkSlot); err != nil {
		return f, err
	}
	e.ends.walsender.Close() // the walsenders are limited, and others may need this one
	if f, err = e.Facts(ctx); err != nil {
		return f, err
	}
	if err := e.AddPublication(ctx, &f); err != nil {
		return f, err
	}
	_, err = recovery.Decide(f)
	return f, err
}

// checkGrants checks the rights that a start needs later than a rehearsal comes: those of recording and of
// the enabled housekeeping.
func (e *Examination) checkGrants(ctx context.Context) error {
	keeping := e.ends.config.Housekeeping
	missing, _, err := e.ends.db.tables.Usable().MissingGrants(ctx, e.ends.db.sql, keeping.Uses())
	if err != nil || len(missing) == 0 {
		return err
	}
	sql := strings.Join(missing, "; ")
	return &fault.Error{What: "the role lacks rights on the relay's tables", Remedy: sql, SQL: sql}
}

// rehearseNATS checks that this relay may publish to the stream and read it, and that the stream has what
// the checkpoint says. create says that a missing stream may be created; then it checks the right to do so.
func (e *Examination) rehearseNATS(ctx context.Context, f recovery.Facts, create bool) error {
	connecting, cancel := context.WithTimeout(ctx, rehearsalNATS)
	defer cancel()
	client, err := e.NATS(connecting)
	if err != nil {
		return err
	}
	owner := e.ends.config.Sink(e.ends.system).Stream
	known := f.Checkpoint != nil && f.Checkpoint.Phase == record.Streaming
	described, err := client.Describe(ctx, owner)
	switch {
	case errors.Is(err, sink.ErrNoStream) && create && !known:
		return client.TryCreate(ctx, owner)
	case err != nil:
		return e.ends.explainStream(err, known)
	}
	if err := cmp.Or(described.Faults.First(), client.TryPublish(ctx, owner), client.TryRead(ctx, described.Stream)); err != nil {
		return err
	}
	if err := e.AddStream(ctx, &f); err != nil {
		return err
	}
	_, err = recovery.Decide(f)
	return err
}
