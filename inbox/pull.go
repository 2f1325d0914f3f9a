package inbox

import (
	"context"
	"encoding/json"
	"log/slog"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/inbox/internal/core"
)

const (
	// maxPullMessages and maxPullBytes limit the messages that are on their way. By default, NATS disconnects a client when 64 MiB wait for it.
	maxPullMessages = 32
	maxPullBytes    = 32 << 20
	// drainTimeout limits the wait for the last messages of a pull. Later ones come again after AckWait.
	drainTimeout = time.Second
	// statusExpired is the status with which NATS ends a pull whose time is up.
	statusExpired = "408"
)

// pull subscribes, if this is the turn's first pull, and asks for messages.
func (p *process) pull(pull core.Pull) {
	var err error
	if p.subscription == nil {
		p.arrivals = make(chan *nats.Msg, 2*maxPullMessages) // with one pull at a time, it never fills
		p.subscription, err = p.api.nc.ChanSubscribe(p.api.nc.NewInbox(), p.arrivals)
	}
	if err == nil {
		err = p.api.pull(p.subscription.Subject, pull)
	}
	if err != nil { // the core ends the turn when no answer comes
		p.logRarely(slog.LevelWarn, "waiting for NATS", "error", err)
	}
}

// receive reports a message or a status to the core.
func (p *process) receive(msg *nats.Msg) {
	p.noteReconnect()
	if msg.Reply == "" {
		p.receiveStatus(msg.Header)
		return
	}
	m, err := toMessage(msg)
	if err != nil {
		p.logRarely(slog.LevelWarn, "ignoring a message that isn't from JetStream", "error", err)
		return
	}
	if p.Concurrency > 1 {
		p.assignLane(&m)
	}
	p.core.Received(m)
}

func (p *process) receiveStatus(header nats.Header) {
	if header.Get("Status") == statusExpired {
		p.core.PullExpired()
		return
	}
	p.logRarely(slog.LevelWarn, "NATS has ended a pull", "status", strings.TrimSpace(header.Get("Status")+" "+header.Get("Description")))
	p.core.PullRefused()
}

// receiveWaiting reports all that has arrived so far.
func (p *process) receiveWaiting() {
	for range len(p.arrivals) {
		p.receive(<-p.arrivals)
	}
}

// noteReconnect reports a reconnect to the core, if there was one since the last call.
func (p *process) noteReconnect() {
	if reconnects := p.api.nc.Stats().Reconnects; reconnects != p.reconnects {
		p.reconnects = reconnects
		p.core.Reconnected()
	}
}

func (p *process) endPull() {
	subscription := p.subscription
	p.subscription = nil
	p.begin(func() func() {
		// Once NATS has answered the flush, it sends no more. Either call fails only if the connection is lost.
		_ = subscription.Drain()
		_ = p.api.nc.FlushTimeout(drainTimeout)
		return func() {
			p.receiveWaiting()
			p.arrivals = nil
			p.core.Drained()
		}
	})
}

func (p *process) inspect(ctx context.Context) {
	p.begin(func() func() {
		var state *core.State
		var info jetstream.ConsumerInfo
		// The next check logs the cause of a failure.
		if raw, err := p.api.readDurable(ctx); err == nil && json.Unmarshal(raw, &info) == nil {
			state = new(toState(&info))
		}
		return func() { p.core.Inspected(state) }
	})
}

func (p *process) ackRemoved(ctx context.Context, action core.AckRemoved) {
	p.begin(func() func() {
		err := p.api.ackRemoved(ctx, action.First, action.Last)
		return func() {
			if err != nil && ctx.Err() == nil {
				p.logRarely(slog.LevelWarn, "events wait for an unacknowledged message, and the check whether the stream has removed it has failed", "error", err)
			}
		}
	})
}
