package inbox

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	// checkInterval is how often a process checks the durable consumer and the SQL, and looks for dead letters to retry.
	checkInterval = 5 * time.Second
	// leaseDuration is how long other processes wait after a busy one has died.
	leaseDuration = 3 * time.Second
	// leasePollInterval is how often a process asks for the lease while another has it.
	leasePollInterval = 250 * time.Millisecond
	// outagePause is the delay after a server hasn't answered.
	outagePause = time.Second
)

// process is the state of one call of Run. Only Run's goroutine uses it.
//
// Two processes that pull at once break each other's proof of order, and so hold each other up. A lease in Postgres makes that rare.
// A process needs the lease to start pulling, and renews it while messages arrive. An idle process keeps pulling, but lets the lease
// expire, so that it writes nothing. Several idle processes can therefore pull at once.
type process struct {
	*Consumer
	log     *slog.Logger
	nc      *nats.Conn
	durable jetstream.Consumer
	// id is the name under which this process holds the lease.
	id string
	// batchSize is the most events in the next transaction.
	batchSize int
	failures  failureStreak
	nextCheck time.Time
	// lastAcked is the stream's sequence of the message that this process has acknowledged last.
	lastAcked uint64
}

func newProcess(c *Consumer, nc *nats.Conn, durable jetstream.Consumer) *process {
	return &process{Consumer: c, log: c.logger(), nc: nc, durable: durable, id: rand.Text(), batchSize: 1}
}

func (p *process) run(ctx context.Context) error {
	if err := p.checkIfDue(ctx); err != nil {
		return err
	}
	p.log.Info("consuming")
	defer p.leave(context.WithoutCancel(ctx))
	for ctx.Err() == nil {
		delay, err := p.pullIfLeased(ctx)
		if err == nil {
			err = p.pause(ctx, delay)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// pullIfLeased takes a turn if it gets the lease. It returns how long to wait before the next try.
func (p *process) pullIfLeased(ctx context.Context) (time.Duration, error) {
	hasLease, err := p.takeLease(ctx, leaseDuration)
	switch {
	case err != nil && ctx.Err() == nil:
		p.log.Warn("waiting for Postgres", "error", err)
		return outagePause, nil
	case !hasLease:
		return leasePollInterval, nil
	}
	return p.takeTurn(ctx)
}

// pause waits, and meanwhile makes the checks that fall due.
func (p *process) pause(ctx context.Context, delay time.Duration) error {
	end := time.After(delay)
	for {
		if err := p.checkIfDue(ctx); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return nil
		case <-end:
			return nil
		case <-time.After(time.Until(p.nextCheck)):
		}
	}
}

// checkIfDue checks the durable consumer and the SQL, and retries dead letters, once per checkInterval.
// It returns an error if a restart is needed.
func (p *process) checkIfDue(ctx context.Context) error {
	if time.Now().Before(p.nextCheck) {
		return nil
	}
	info, err := p.readDurable(ctx)
	if err != nil {
		return err
	}
	if info != nil && info.Paused {
		p.log.Warn("the durable consumer is paused")
	}
	if err := p.checkSQL(ctx); err != nil {
		return err
	}
	p.retryDeadLetters(ctx)
	p.nextCheck = time.Now().Add(checkInterval)
	return nil
}

// takeLease takes or renews the lease, and reports whether this process has it.
func (p *process) takeLease(ctx context.Context, duration time.Duration) (hasLease bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, p.timeout())
	defer cancel()
	// The creation time distinguishes durable consumers that have the same name in different NATS accounts, and share a database.
	info := p.durable.CachedInfo()
	key := fmt.Sprintf("%s/%s/%d", info.Stream, info.Name, info.Created.Unix())
	err = p.DB.QueryRow(ctx, `select `+p.qualify("inbox_lease")+`($1, $2, $3)`, key, p.id, duration.Milliseconds()).Scan(&hasLease)
	return hasLease, p.explain(err)
}

// leave lets another process take over at once. If that fails, the other one waits for the lease and for AckWait.
func (p *process) leave(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, outagePause)
	defer cancel()
	_ = p.nc.FlushWithContext(ctx) // the last acks are still in the connection's buffer
	_, _ = p.takeLease(ctx, 0)
}
