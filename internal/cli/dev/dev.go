// Package dev runs the real relay for development and integration tests. Where `run` stops and asks an operator, it resets
// the relay's state and continues. So it refuses whatever `run` has used.
//
// It has a slot of its own name, by which it tells its checkpoint and its stream from those of `run`. dev.go supervises the relay.
// guard.go protects production, database.go and stream.go observe and reset the two servers, and printer.go has the output.
package dev

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/config"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// Command is one run of `outbox-relay dev`.
type Command struct {
	Config      config.Config
	NamesStream bool   // OUTBOX_STREAM is set, so dev chooses no other stream
	Page        string // URL of the status page; empty: there is none
	Out         *Printer
	// Confirm returns nil if the user agrees. facts describe what may be production.
	Confirm func(ctx context.Context, facts string) error
	// Migrate installs the outbox.
	Migrate func(ctx context.Context, log *slog.Logger) error
	// Serve runs a relay until ctx ends. It passes the relay to created first.
	Serve func(ctx context.Context, cfg config.Config, log slog.Handler, created func(*relay.Relay)) error
}

const (
	lookPause = 100 * time.Millisecond // between two looks at the servers
	// stopGrace is the relay's time to drain. After a reset it often can't, so this delays the next start.
	stopGrace = time.Second
	// firstAttempts is how often the first start is tried: a test may reset the database meanwhile.
	firstAttempts = 3
	// lingering is how long the backend of dev's former connection may still hold the lock. A stop in the middle of a
	// query closes that connection.
	lingering = 5 * time.Second
)

// refusedError ends dev, even if it has run before.
type refusedError struct{ error }

func (e refusedError) Unwrap() error { return e.error }

// absentError is waited out, even at the first start: a server, the database or the table isn't there yet.
type absentError struct{ error }

// supervisor has the state that lasts from one relay to the next.
type supervisor struct {
	Command
	db     *database // nil: not connected
	stream *stream   // nil: not connected

	approved  string   // the outbox that the user has agreed to, or that had no rows: see database.key
	published string   // the OID of the table that dev has last published
	last      snapshot // the latest one under which a relay ran; zero: none has run
	hasBegun  bool     // dev may have created a slot
	wasReady  bool     // a relay has streamed
	isReady   bool     // the last relay has streamed, so a reset is news
	halt      string   // why the last relay has ended, if no reset explains that
}

// Run relays until ctx ends, and then drops its slot.
func (c Command) Run(ctx context.Context) error {
	s := &supervisor{Command: c}
	err := s.supervise(ctx)
	cleaning, cancel := context.WithTimeout(context.WithoutCancel(ctx), lingering+3*time.Second)
	defer cancel()
	return errors.Join(err, s.cleanUp(cleaning))
}

// supervise starts one relay after another.
func (s *supervisor) supervise(ctx context.Context) error {
	for failures := 0; ; {
		began := time.Now()
		err := s.runRelay(ctx)
		if s.isReady && time.Since(began) > 3*time.Second {
			failures = 0
		}
		pause := 200 * time.Millisecond
		switch {
		case ctx.Err() != nil:
			return nil
		case err == nil:
			failures = 0
			continue
		case errors.As(err, new(refusedError)):
			return err
		case errors.As(err, new(absentError)):
			s.Out.printWaiting(err)
		case !s.wasReady && failures+1 == firstAttempts:
			return err
		default:
			failures++
			if failures >= firstAttempts {
				s.Out.printWaiting(err)
				pause = time.Second
			}
		}
		_ = wait.For(ctx, pause) // the next round ends with ctx
	}
}

// runRelay prepares both servers, and runs a relay on them. It returns nil if they need a reset.
func (s *supervisor) runRelay(ctx context.Context) error {
	if err := s.connect(ctx); err != nil {
		return err
	}
	found, err := s.checkAllowed(ctx)
	if err != nil {
		return err
	}
	now, err := s.prepare(ctx, found)
	if err != nil {
		return err
	}
	cfg := s.configureRelay(now)
	log := s.Out.newHeldLog()
	running, stop := context.WithCancel(ctx)
	defer stop()
	created := make(chan *relay.Relay, 1)
	ended := make(chan struct{})
	var failure error
	go func() {
		defer close(ended)
		failure = s.Serve(running, cfg, log, func(r *relay.Relay) { created <- r })
	}()
	isReset, err := s.watch(ctx, cfg.Relay.Backfill, created, ended, log)
	stop()
	<-ended
	if ctx.Err() != nil {
		s.Out.print(log.take()...)
	}
	if isReset || err != nil {
		return err
	}
	failure = cmp.Or(failure, errors.New("the relay has stopped"))
	s.halt = fault.Of(failure).What
	return failure
}

// connect opens the connections that are not open.
func (s *supervisor) connect(ctx context.Context) (err error) {
	if s.db == nil || s.db.conn.IsClosed() {
		if s.db, err = openDatabase(ctx, s.Config.Relay, 0); err != nil {
			return err
		}
	}
	if s.stream == nil || s.stream.client.Closed() {
		s.stream, err = openStream(ctx, s.Config.Relay, s.Out)
	}
	return err
}

// prepare migrates, takes the stream, and resets as little of the relay's state as lets it continue.
func (s *supervisor) prepare(ctx context.Context, found streamState) (snapshot, error) {
	s.hasBegun = true
	now, err := s.repairSchema(ctx)
	if err != nil {
		return now, err
	}
	if !found.isTaken { // that has ended the relay
		s.halt = ""
	}
	if s.last.system != "" && s.last.system != now.system { // OIDs repeat in another cluster
		s.published = ""
	}
	taken, err := s.stream.take(ctx, found)
	if err != nil {
		return now, err
	}
	report := func(cause, action string) {
		if s.isReady && cause != "" {
			s.Out.printReset(cause, action)
		}
	}
	switch change := cmp.Or(now.describeChange(s.last), s.halt); {
	case change != "", !now.hasSlot, now.checkpoint == "" && s.last.checkpoint == "":
		report(change, "migrated, and started over with a new slot")
		now.checkpoint = ""
		now.hasSlot = false
		err = s.db.dropRelay(ctx)
	case now.checkpoint == "":
		report("the relay's tables were emptied", "restored them; events that were not published by then may be gone")
		now.checkpoint = s.last.checkpoint
		err = s.db.restoreCheckpoint(ctx, s.last.checkpoint, s.stream)
	}
	if err == nil && !found.isTaken {
		report("stream "+taken.Name+" was deleted", "continued in a new one")
		if now.checkpoint != "" {
			err = s.db.continueAfter(ctx, taken)
		}
	}
	if err == nil {
		s.last = now
		s.halt = ""
		s.isReady = false
	}
	return now, err
}

// repairSchema migrates, and returns the state afterwards. If tables were only emptied, it restores the secret instead: that is
// quicker, and keeps unread events of outbox_emit valid.
func (s *supervisor) repairSchema(ctx context.Context) (snapshot, error) {
	now, err := s.db.readSnapshot(ctx)
	if err != nil {
		return now, err
	}
	isEmptied := now.describeChange(s.last) == "" && now.ownTables == s.last.ownTables && now.checkpoint == "" && s.last.checkpoint != "" && s.last.secret != ""
	if isEmptied && now.secret == "" {
		err = s.db.restoreSecret(ctx, s.last.secret)
	}
	if err == nil && (!isEmptied || s.db.table.Several()) { // other schemas have secrets of their own
		err = s.migrate(ctx)
	}
	if err != nil {
		return now, err
	}
	return s.db.readSnapshot(ctx)
}

// migrate prints warnings only before the first start. Later ones are about what a reset has destroyed.
func (s *supervisor) migrate(ctx context.Context) error {
	if s.wasReady {
		return s.Migrate(ctx, slog.New(slog.DiscardHandler))
	}
	return s.Migrate(ctx, slog.New(s.Out.newLog()))
}

// configureRelay returns the configuration of the next relay.
func (s *supervisor) configureRelay(now snapshot) config.Config {
	cfg := s.Config
	target := s.stream.config
	r := &cfg.Relay
	r.Table.Slot = s.db.table.Slot
	r.OnDone = s.Out.printEvent
	r.Grace = stopGrace
	r.ConfirmDelay = 0
	r.Halt = false
	r.StayUp = false
	// A port-forward can lead to another server at any moment. A stream that only dev creates, and whose owner is this cluster,
	// keeps the relay from starting there.
	target.Stream.Create = false
	target.Development = true
	r.Sink = func(system replication.System) sink.Config {
		c := target
		c.Stream.SystemID = system.ID
		c.Message.Timeline = system.Timeline
		return c
	}
	switch {
	case now.table == s.published: // with keep, a backfill would publish its rows again
		r.Backfill = r.Backfill && r.Table.Mode != outbox.Keep
	case s.wasReady: // the table is new, and so are its rows
		r.Backfill = true
		r.PublishPending = true
	}
	return cfg
}

// watch looks at both servers until they need a reset, or the relay has ended. The relay may notice a reset first, and its
// warnings would mislead then. So they are printed only after a look has found none.
func (s *supervisor) watch(ctx context.Context, backfills bool, created <-chan *relay.Relay, ended <-chan struct{}, log *heldLog) (isReset bool, err error) {
	var starting *relay.Relay
	for hasEnded := false; !hasEnded; {
		select {
		case <-ctx.Done():
			return false, context.Cause(ctx)
		case starting = <-created:
		case <-ended:
			hasEnded = true
		case <-time.After(lookPause):
		}
		held := log.take()
		isStreaming := starting != nil && starting.Status().State == relay.Streaming
		if isReset, err := s.needsReset(ctx); isReset || err != nil {
			return isReset, err
		}
		if isStreaming {
			if err := s.stream.noteUse(ctx, s.db.key(), s.last.table); err != nil {
				return false, err
			}
			s.published = s.last.table
			s.Out.printReady(s.db, s.stream.config.Stream, s.Page, !backfills && !s.wasReady)
			starting = nil
			s.wasReady = true
			s.isReady = true
		}
		s.Out.print(held...)
	}
	return false, nil
}

// needsReset reports whether a server has lost something that the relay needs. It migrates a table that has joined.
func (s *supervisor) needsReset(ctx context.Context) (bool, error) {
	now, err := s.db.readSnapshot(ctx)
	switch {
	case err != nil:
		return false, err
	case now.hasOtherRelay, now.describeChange(s.last) != "", now.checkpoint == "" && s.last.checkpoint != "":
		return true, nil
	case now.otherTables != s.last.otherTables:
		if err := s.migrate(ctx); err != nil {
			return false, err
		}
	}
	now.secret = cmp.Or(now.secret, s.last.secret) // a cleaner can empty one table after another
	s.last = now
	return s.stream.isLost(ctx), nil
}

// cleanUp drops the slot, and leaves the stream so that `run` can use it.
func (s *supervisor) cleanUp(ctx context.Context) (err error) {
	if s.stream != nil {
		defer s.stream.client.Close()
		defer s.stream.release(ctx)
	}
	if s.hasBegun && (s.db == nil || s.db.conn.IsClosed()) {
		if s.db, err = openDatabase(ctx, s.Config.Relay, lingering); err != nil {
			return explainSlotLeft(err)
		}
	}
	if s.db == nil {
		return nil
	}
	defer func() { _ = s.db.conn.Close(ctx) }()
	if !s.hasBegun {
		return nil
	}
	return explainSlotLeft(s.db.dropRelay(ctx))
}
