package relay

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/wait"
	"outbox-relay/outbox"
	"outbox-relay/outbox/event"
	"outbox-relay/recovery"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// Adoption lets an outbox that has moved continue in its stream: its rows were copied to another Postgres
// cluster, or the stream was renamed or copied. Both ends name the cluster and the slot. Adopt changes the
// stream first, which stops the other relay, and the checkpoint last. Until then `run` refuses to start, and
// Adopt can be repeated.
type Adoption struct {
	Move   recovery.Move
	Facts  recovery.Facts
	Stream sink.Description
	// Silence is how long nobody may have published an event before the stream counts as this relay's. A relay
	// elsewhere reads every 30 s whose it is.
	Silence time.Duration

	owner   sink.StreamConfig // as this relay has it
	idsKept bool
	ends    *ends
}

// PrepareAdoption connects to both ends, and finds out what has moved. It changes nothing. The caller closes
// the result. idsKept says that the copied rows have the ids of the old ones: otherwise that is checked, as far as it can be.
func PrepareAdoption(ctx context.Context, config Config, idsKept bool, log *slog.Logger) (*Adoption, error) {
	a := &Adoption{idsKept: idsKept, ends: newEnds(config, reports{log: log, metrics: NewMetrics(prometheus.NewRegistry()), causes: newCauses(log)})}
	if err := a.prepare(ctx); err != nil {
		a.Close()
		return nil, err
	}
	return a, nil
}

func (a *Adoption) prepare(ctx context.Context) (err error) {
	if err := a.connect(ctx); err != nil {
		return err
	}
	e, sinkOf := a.ends, a.ends.config.Sink
	a.owner = sinkOf(e.system).Stream
	if a.Stream, err = e.client.Describe(ctx, a.owner); err != nil {
		return err
	}
	if err := a.Stream.Faults.Kind; err != nil {
		return err
	}
	if a.Facts, err = e.facts(ctx, new(past)); err != nil {
		return err
	}
	// The stream is read as its present owner, whoever that is.
	system, slot := a.Stream.Owner()
	e.config.Sink = func(replication.System) sink.Config {
		c := sinkOf(e.system)
		c.Stream.Create = false
		if slot != "" {
			c.Stream.SystemID, c.Stream.Slot = system, slot
		}
		return c
	}
	if err := e.addStream(ctx, &a.Facts); err != nil {
		return err
	}
	if a.Move, err = recovery.Adopt(a.Facts, a.Stream.Faults.Owner == nil); err == nil && a.Move.Rows && !a.idsKept {
		err = a.checkIDs(ctx)
	}
	return err
}

// connect connects to both ends, with the checks of a session.
func (a *Adoption) connect(ctx context.Context) error {
	e := a.ends
	err := inTurn(ctx, e.connectAs("outbox-relay adopt"), e.checkServer, e.loadTable, e.checkSlot, a.checkIdle, e.connectReplication)
	if err == nil {
		e.client, err = sink.Connect(ctx, e.config.Sink(e.system), e.report.log)
	}
	return err
}

// Close closes the connections.
func (a *Adoption) Close() {
	a.ends.close()
	if a.ends.client != nil {
		a.ends.client.Close()
	}
}

// checkIdle refuses to adopt while a relay of this cluster reads from the slot.
func (a *Adoption) checkIdle(ctx context.Context) error {
	slot, err := replication.FindSlot(ctx, a.ends.db.sql, a.ends.db.table.Slot)
	if err == nil && slot != nil && slot.Active {
		err = &fault.Error{What: fmt.Sprintf("a relay of this cluster is running: process %d of Postgres reads from slot %s", slot.Reader.PID, slot.Name), Remedy: "stop it first"}
	}
	return err
}

// sampled is how many messages, or rows, are looked at to tell whether the rows have kept their ids.
const sampled = 100

// checkIDs refuses rows that got new ids when they were copied: all of them are pending, and the stream has
// their events by the old ids. If the last events had no rows, and those of others are all deleted, that looks the same.
func (a *Adoption) checkIDs(ctx context.Context) error {
	e, cp := a.ends, a.Facts.Checkpoint
	if e.db.table.Mode == outbox.Delete || e.config.Housekeeping.Retention > 0 && time.Since(cp.UpdatedAt) > e.config.Housekeeping.Retention || cp.Sequence == 0 {
		return nil // the rows of these messages are deleted
	}
	first := cp.Sequence - min(cp.Sequence, sampled)
	tail, err := e.client.Tail(ctx, e.stream, first, int(cp.Sequence-first))
	if err != nil {
		return err
	}
	var ids []string
	for _, m := range tail {
		if !m.Gone && m.Other == "" && e.db.canBeID(m.ID) {
			ids = append(ids, m.ID)
			if run := strings.LastIndexByte(m.ID, ':'); run > 0 { // of a replay: see event.MessageID
				ids = append(ids, m.ID[:run])
			}
		}
	}
	without, err := e.db.table.WithoutRow(ctx, e.db.sql, ids)
	if err != nil || len(ids) == 0 || len(without) < len(ids) {
		return err
	}
	if published, err := e.db.table.HasOutcome(ctx, e.db.sql); err != nil || published {
		return err
	}
	pending, err := e.db.table.HasPending(ctx, e.db.sql)
	if err == nil && pending {
		err = &fault.Error{What: fmt.Sprintf("the ids of the rows have changed: rows are pending, and none has the id of one of the %d messages before the checkpoint", len(ids)),
			Remedy: "a restore of the data alone fires the trigger that gives ids: restore table and data in one step, or with pg_restore --disable-triggers; if these events never had rows (outbox_emit), pass --ids-kept"}
	}
	return err
}

// change is one step of an adoption, which can be repeated.
type change struct {
	what string
	do   func(context.Context) error
}

// steps returns what is to be done, in this order: the checkpoint comes last.
func (a *Adoption) steps() (all []change) {
	add := func(do func(context.Context) error, format string, args ...any) {
		all = append(all, change{fmt.Sprintf(format, args...), do})
	}
	stream, slot, checkpoint := a.Stream.Stream, a.ends.db.table.Slot, a.Facts.Checkpoint
	if a.Move.Owner {
		add(a.own, "write into stream %s that it belongs to slot %s of this cluster, which stops the other relay", stream.Name, slot)
	}
	if a.Move.Owner || a.Move.Rows {
		add(a.awaitSilence, "wait until no event has been published for %s", a.Silence)
	}
	if a.Move.Rows {
		add(a.recordRows, "mark rows as published if their events are among the %d messages after the checkpoint", stream.Last-min(stream.Last, checkpoint.Sequence))
		if a.Facts.Slot == nil {
			add(a.createSlot, "create slot %s", slot)
		}
		rest := "the relay then publishes the rows that are still pending"
		if a.ends.db.table.Mode == outbox.Keep {
			rest = "rows that were inserted here since the copy are not published: continue only if there are none"
		}
		add(a.renew, "write a new checkpoint for the slot; %s", rest)
	} else if a.Move.Stream {
		add(a.rename, "write the stream's name into the checkpoint")
	}
	return all
}

// Steps says what Adopt does.
func (a *Adoption) Steps() (all []string) {
	for _, s := range a.steps() {
		all = append(all, s.what)
	}
	return all
}

// Adopt does it, and calls begin before each step.
func (a *Adoption) Adopt(ctx context.Context, begin func(step string)) error {
	if _, err := a.ends.db.store.Claim(ctx); err != nil {
		return err
	}
	for _, s := range a.steps() {
		begin(s.what)
		if err := s.do(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (a *Adoption) own(ctx context.Context) error {
	err := a.ends.client.Own(ctx, a.owner)
	a.ends.config.Sink = func(replication.System) sink.Config { return sink.Config{Stream: a.owner} }
	return err
}

func (a *Adoption) rename(ctx context.Context) error {
	return a.ends.db.store.Rename(ctx, a.ends.stream.Name, a.ends.stream.Created)
}

func (a *Adoption) createSlot(ctx context.Context) error {
	_, err := a.ends.createSlot(ctx)
	return err
}

// awaitSilence waits until no event was published for a while. Others may publish on subjects of their own.
func (a *Adoption) awaitSilence(ctx context.Context) error {
	e := a.ends
	last, began := e.stream.Last, time.Now()
	for quiet := began; time.Since(quiet) < a.Silence; {
		if err := wait.For(ctx, time.Second); err != nil {
			return err
		}
		if err := e.openStream(ctx, a.Facts.Checkpoint); err != nil {
			return err
		}
		tail, err := e.client.Tail(ctx, e.stream, last, int(e.stream.Last-last))
		if err != nil {
			return err
		}
		last = e.stream.Last
		if !slices.ContainsFunc(tail, func(m window.Message) bool { return m.Other == "" }) {
			continue
		}
		if quiet = time.Now(); quiet.Sub(began) > 3*a.Silence {
			return &fault.Error{What: fmt.Sprintf("another relay still publishes events to stream %s: message %d is new", e.stream.Name, last), Remedy: "stop the other relay, and run this again"}
		}
	}
	return nil
}

// recordRows records in the rows which events the stream has behind the checkpoint.
func (a *Adoption) recordRows(ctx context.Context) error {
	e, cp := a.ends, a.Facts.Checkpoint
	cp.Bound = max(cp.Bound, 1) // the other relay published after the copy, so a message that is gone may have been an event
	o := &opening{ends: e, past: &past{}, claimed: *cp}
	return o.recordTail(ctx, cp, func(without []window.Message) (foreign bool) {
		if len(without) > 0 {
			e.report.log.Warn("stream contains events without a row here: inserted in the other cluster after the copy, or deleted since",
				"messages", len(without), "first_sequence", without[0].Sequence, "first_id", without[0].ID)
		}
		return false
	})
}

// renew writes the checkpoint for this cluster. With Keep the relay begins behind the slot's start: all rows
// are pending in the table, whatever was published.
func (a *Adoption) renew(ctx context.Context) error {
	e, cp := a.ends, *a.Facts.Checkpoint
	state, err := e.db.table.State(ctx, e.db.sql)
	if err != nil {
		return err
	}
	slot, err := replication.ReadSlot(ctx, e.db.sql, e.db.table.Slot)
	if err != nil {
		return err
	}
	cp.SystemID, cp.Timeline, cp.Stream, cp.StreamCreated, cp.Publication = e.system.ID, e.system.Timeline, e.stream.Name, e.stream.Created, state.Publication
	cp.Phase, cp.Position, cp.Confirmed = record.Creating, event.Position{}, 0
	cp.Bound = 0 // what the other relay had sent has landed
	if e.db.table.Mode == outbox.Keep {
		cp.Phase, cp.Position.Commit, cp.Confirmed = record.Streaming, slot.Confirmed, slot.Confirmed
	}
	return e.db.store.Renew(ctx, cp)
}
