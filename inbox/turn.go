package inbox

import (
	"context"
	"errors"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	// tickInterval is how often a turn renews the lease, and keeps its messages from being delivered again.
	tickInterval = time.Second
	// maxPullBytes limits the messages that are on their way. By default, NATS disconnects a client when 64 MiB wait for it.
	maxPullBytes = 32 << 20
	// gapPause gives the other process that was pulling the time to give its messages back.
	gapPause = 100 * time.Millisecond
)

// turn is the time from the start of a pull until the process gives its messages back.
type turn struct {
	*process
	held *heldMessages
	pull jetstream.ConsumeContext
	// arrivals has the messages that are not in held yet.
	arrivals chan jetstream.Msg
	// ended is closed when nobody reads arrivals any more.
	ended chan struct{}
	// reconnects is the number of reconnects when the proof began. Another one breaks the proof, since a restarted server can reuse
	// the numbers of deliveries.
	reconnects uint64
	// hasReceived is true if a message has arrived since the last tick.
	hasReceived bool
	// missingAtTick is held.missing as of the last tick.
	missingAtTick int
}

// takeTurn handles events for as long as it can prove their order, and none fails. It returns how long to wait before the next turn.
func (p *process) takeTurn(ctx context.Context) (time.Duration, error) {
	reconnects := p.nc.Stats().Reconnects
	start, err := p.readDurable(ctx)
	if start == nil {
		return outagePause, err
	}
	t := &turn{process: p, held: newHeldMessages(start), reconnects: reconnects, missingAtTick: start.NumAckPending,
		arrivals: make(chan jetstream.Msg, start.Config.MaxAckPending), ended: make(chan struct{})}
	t.pull, err = p.durable.Consume(t.enqueue, jetstream.ConsumeErrHandler(t.logPullError),
		jetstream.PullMaxMessages(int(max(maxPullBytes/max(p.nc.MaxPayload(), 1<<20), 1))),
		jetstream.PullExpiry(checkInterval), jetstream.PullHeartbeat(checkInterval/3))
	if err != nil {
		return 0, err
	}
	defer t.giveBack()
	return t.handleArrivals(ctx)
}

// enqueue runs in a goroutine of nats.go.
func (t *turn) enqueue(msg jetstream.Msg) {
	select {
	case t.arrivals <- msg:
	case <-t.ended:
		_ = msg.Nak() // otherwise it comes again after AckWait
	}
}

// logPullError runs in a goroutine of nats.go. A pull that NATS doesn't permit shows only in the connection's last error.
func (t *turn) logPullError(_ jetstream.ConsumeContext, err error) {
	t.log.Warn("waiting for NATS", "error", errors.Join(err, t.nc.LastError()))
}

func (t *turn) handleArrivals(ctx context.Context) (time.Duration, error) {
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	pullClosed := t.pull.Closed()
	ready := make(chan struct{})
	close(ready)
	for ctx.Err() == nil {
		var hasWork chan struct{} // nil is never ready
		if t.held.isProven() && len(t.held.sorted) > 0 && len(t.arrivals) == 0 {
			hasWork = ready
		}
		select {
		case <-ctx.Done():
		case <-pullClosed: // the next turn finds the cause
			return gapPause, nil
		case <-ticker.C:
			if continues, err := t.tick(ctx); !continues {
				return 0, err
			}
		case msg := <-t.arrivals:
			if err := t.receive(ctx, msg); err != nil || t.held.hasGap {
				return gapPause, err
			}
		case <-hasWork:
			if delay := t.handleOldest(context.WithoutCancel(ctx), t.held); delay > 0 {
				return delay, nil
			}
		}
	}
	return 0, nil
}

// receive holds a message, and those that have arrived after it.
func (t *turn) receive(ctx context.Context, msg jetstream.Msg) error {
	t.hold(msg)
	for range len(t.arrivals) {
		t.hold(<-t.arrivals)
	}
	t.hasReceived = true
	if reconnects := t.nc.Stats().Reconnects; reconnects != t.reconnects {
		t.reconnects = reconnects
		t.held.hasGap = true
	}
	if t.held.isProven() || len(t.held.sorted) != 1 {
		return nil
	}
	state, err := t.readDurable(ctx)
	if state != nil {
		t.held.proveOnlyMessage(state)
	}
	return err
}

func (t *turn) hold(msg jetstream.Msg) {
	meta, err := msg.Metadata()
	if err != nil { // it isn't from JetStream
		return
	}
	if meta.NumDelivered > 1 && meta.Sequence.Stream == t.lastAcked {
		t.log.Warn("an ack was lost: if that recurs, check that the NATS user may publish to $JS.ACK.>", "sequence", t.lastAcked)
	}
	t.held.add(message{Msg: msg, sequence: meta.Sequence})
}

// tick reports whether the turn continues.
func (t *turn) tick(ctx context.Context) (continues bool, err error) {
	if t.held.missing > 0 && t.held.missing == t.missingAtTick {
		return false, nil // another process may have acknowledged the missing messages, so count them again
	}
	t.missingAtTick = t.held.missing
	if t.hasReceived || len(t.held.sorted) > 0 {
		if hasLease, _ := t.takeLease(ctx, leaseDuration); !hasLease { // if Postgres has failed, the next attempt logs that
			return false, nil
		}
	}
	t.hasReceived = false
	for _, m := range t.held.sorted {
		_ = m.InProgress() // otherwise it comes again, which only costs traffic
	}
	err = t.checkIfDue(ctx)
	return err == nil, err
}

// giveBack ends the pull, and has NATS deliver the held messages again. Otherwise the next turn would wait for AckWait.
func (t *turn) giveBack() {
	t.pull.Drain()
	pullClosed := t.pull.Closed()
	deadline := time.After(outagePause)
	for isDraining := true; isDraining; {
		select {
		case msg := <-t.arrivals:
			t.hold(msg)
		case <-pullClosed:
			isDraining = false
		case <-deadline:
			isDraining = false
		}
	}
	close(t.ended)
	for range len(t.arrivals) {
		t.hold(<-t.arrivals)
	}
	for _, m := range t.held.sorted {
		_ = m.Nak()
	}
}
