package inbox

import (
	"cmp"
	"context"
	"crypto/rand"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/inbox/internal/core"
)

// leaveTimeout limits the waits for NATS and for Postgres at a stop. They only help another process to take over sooner.
const leaveTimeout = time.Second

// process is the state of one call of Run. It carries out the core's actions, and reports their results.
//
// Each action that waits for a server runs in a goroutine of its own: see begin. Only Run's goroutine uses the fields after results.
type process struct {
	*Consumer
	log *slog.Logger
	api streamAPI
	db  database
	// id is the name under which this process holds the lease, and announces its subjects.
	id   string
	core *core.Process
	// nextReportAt is the earliest time for the step "report". Only the check uses it, and checks don't overlap.
	nextReportAt time.Time
	// results has functions that Run's goroutine calls. Other goroutines must not call the core, and send such a function instead.
	results chan func()

	// running counts the goroutines that haven't sent their result yet.
	running int
	link    link
	// subscription is that of the current pull. arrivals has its messages, and outlives it until they are drained.
	subscription *nats.Subscription
	arrivals     chan *nats.Msg
	reconnects   uint64
	// failed has the attempts that have failed, by their jobs' ids, until the core has said what becomes of them.
	failed map[uint64]attempt
	// succeededAt is when a handler of this process last succeeded.
	succeededAt time.Time
	// hasWarnedOfKeys is true after the warning that an event has no order key.
	hasWarnedOfKeys bool
	// checkErr is why the last check has failed.
	checkErr error
	// err is the result of Run.
	err      error
	loggedAt map[string]time.Time
}

func newProcess(c *Consumer, js jetstream.JetStream) *process {
	config := core.Config{Batch: max(c.Batch, 1), Timeout: c.timeout(), Concurrency: max(c.Concurrency, 1), TimeLimit: c.timeLimit()}
	return &process{
		Consumer:   c,
		log:        c.logger(),
		api:        newStreamAPI(js, c.Stream, c.durableName()),
		db:         c.openDatabase(),
		id:         rand.Text(),
		core:       core.New(config),
		results:    make(chan func(), config.Concurrency),
		failed:     map[uint64]attempt{},
		reconnects: js.Conn().Stats().Reconnects,
		loggedAt:   map[string]time.Time{},
	}
}

func (p *process) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	connected := p.api.nc.StatusChanged(nats.CONNECTED)
	defer p.api.nc.RemoveStatusListener(connected)
	began := time.Now()
	timer := time.NewTimer(0)
	defer timer.Stop()
	stopped := ctx.Done()
	for {
		actions, wakeAt := p.core.Decide()
		for _, action := range actions {
			p.perform(ctx, action)
		}
		if p.core.IsDone() {
			break
		}
		timer.Reset(wakeAt - time.Since(began))
		report := func() {}
		select {
		case report = <-p.results:
		case msg := <-p.arrivals:
			report = func() { p.receive(msg) }
		case <-stopped:
			stopped = nil
			report = p.core.Stop
		case <-connected:
		case <-timer.C:
		}
		p.core.SetTime(time.Since(began))
		p.noteReconnect()
		report()
		p.receiveWaiting()
	}
	cancel()
	for p.running > 0 {
		(<-p.results)()
	}
	p.leave(context.WithoutCancel(ctx))
	return p.err
}

// perform doesn't wait for a server. A transaction with an event finishes even if ctx ends.
func (p *process) perform(ctx context.Context, action core.Action) {
	switch action := action.(type) {
	case core.Check:
		p.check(ctx, action)
	case core.Inspect:
		p.inspect(ctx)
	case core.Lease:
		p.lease(ctx, action.Duration)
	case core.Pull:
		p.pull(action)
	case core.EndPull:
		p.endPull()
	case core.Handle:
		p.handle(context.WithoutCancel(ctx), action)
	case core.Save:
		p.saveDeadLetter(context.WithoutCancel(ctx), action)
	case core.Offer:
		p.offer(context.WithoutCancel(ctx), action.Messages)
	case core.Retry:
		p.retryDeadLetter(context.WithoutCancel(ctx))
	case core.Ack:
		p.api.answer(action.Messages, answerAck)
	case core.AckRemoved:
		p.ackRemoved(ctx, action)
	case core.Extend:
		p.api.answer(action.Messages, answerInProgress)
	case core.GiveBack:
		p.api.answer(action.Messages, answerNak)
	case core.Split:
		p.reportSplit(action)
	case core.Postpone:
		p.reportPostponement(action)
	case core.Explain:
		p.explainWait(action)
	case core.GiveUp:
		p.fail(p.checkErr)
	}
}

// begin runs a task in a new goroutine. Run's goroutine then calls the function that the task returns.
func (p *process) begin(task func() (report func())) {
	p.running++
	go func() {
		report := task()
		p.results <- func() {
			p.running--
			report()
		}
	}()
}

// fail stops the process, and makes Run return the error.
func (p *process) fail(err error) {
	p.err = cmp.Or(p.err, err)
	p.core.Stop()
}

func (p *process) lease(ctx context.Context, duration time.Duration) {
	key := p.link.leaseKey
	p.begin(func() func() {
		var hasLease bool
		err := p.db.call(ctx, newCall(&hasLease, "inbox_lease", key, p.id, duration.Milliseconds()))
		if err == nil {
			return func() { p.core.Leased(hasLease) }
		}
		return func() {
			if ctx.Err() == nil {
				p.logRarely(slog.LevelWarn, "waiting for Postgres", "error", err)
			}
			p.core.LeaseFailed()
		}
	})
}

// leave lets another process take over at once. If that fails, the other one waits for the lease and for AckWait.
func (p *process) leave(ctx context.Context) {
	if p.link.durableID == "" {
		return
	}
	_ = p.api.nc.FlushTimeout(leaveTimeout) // the last acks are still in the connection's buffer
	ctx, cancel := context.WithTimeout(ctx, leaveTimeout)
	defer cancel()
	_ = p.db.call(ctx, newCall(nil, "inbox_lease", p.link.leaseKey, p.id, 0))
	_ = p.db.call(ctx, newCall(nil, "inbox_announce", p.link.durableID, p.id, []string{}))
}
