package main

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/tools/bench/measure"
)

const (
	writers = 16     // connections that insert
	fastest = 40_000 // inserts per second that are made at most
)

// traffic is single inserts into an outbox and when their events arrived. An event carries its number in its payload.
type traffic struct {
	interval time.Duration // from one insert to the next; 0: none waits
	longest  time.Duration // of a turn

	begin    time.Time     // of the last turn
	first    int64         // its first number
	end      int64         // behind its last number
	took     time.Duration // all turns together
	next     atomic.Int64  // number of the next insert
	inserted atomic.Int64
	arrived  atomic.Int64
	inserts  []insert

	// isStopped ends the inserts early. Any goroutine may set it.
	isStopped atomic.Bool
}

type insert struct {
	sent      time.Time
	committed time.Time
	arrived   time.Time
}

func paced(rate float64, length time.Duration) *traffic {
	n := int(rate * length.Seconds())
	return &traffic{interval: time.Duration(float64(time.Second) / rate), longest: 2 * length, inserts: make([]insert, n)}
}

func unpaced(length time.Duration) *traffic {
	return &traffic{longest: length, inserts: make([]insert, int(fastest*length.Seconds()))}
}

// drive makes the next n inserts, and waits until a consumer of the stream has got all.
func (t *traffic) drive(ctx context.Context, d *measure.Database, b *broker, stream string, n int) error {
	consumer, err := b.js.OrderedConsumer(ctx, stream, jetstream.OrderedConsumerConfig{DeliverPolicy: jetstream.DeliverNewPolicy})
	if err != nil {
		return err
	}
	consuming, err := consumer.Consume(t.arrive)
	if err != nil {
		return err
	}
	defer consuming.Stop()
	conns := make([]*pgx.Conn, writers)
	for i := range conns {
		if conns[i], err = pgx.Connect(ctx, d.URL); err != nil {
			return err
		}
		defer conns[i].Close(context.WithoutCancel(ctx))
		if err := rehearse(ctx, conns[i]); err != nil {
			return err
		}
	}
	t.first = t.inserted.Load()
	t.next.Store(t.first)
	t.end = min(t.first+int64(n), int64(len(t.inserts)))
	t.begin = time.Now()
	group, writing := errgroup.WithContext(ctx)
	for _, conn := range conns {
		group.Go(func() error { return t.write(writing, conn) })
	}
	if err := group.Wait(); err != nil {
		return err
	}
	err = await(ctx, "the consumer", time.Millisecond, func() (bool, error) { return t.arrived.Load() == t.inserted.Load(), nil })
	t.took += time.Since(t.begin)
	return err
}

// rehearse makes an insert and takes it back: the first one on a connection takes long.
func rehearse(ctx context.Context, conn *pgx.Conn) error {
	tx, err := conn.Begin(ctx)
	if err != nil {
		return err
	}
	return errors.Join(write(ctx, conn, 0), tx.Rollback(ctx))
}

// write inserts what comes next until the turn is over.
func (t *traffic) write(ctx context.Context, conn *pgx.Conn) error {
	for time.Since(t.begin) < t.longest && !t.isStopped.Load() {
		number := t.next.Add(1) - 1
		if number >= t.end {
			return nil
		}
		time.Sleep(time.Until(t.begin.Add(time.Duration(number-t.first) * t.interval)))
		i := &t.inserts[number]
		i.sent = time.Now()
		if err := write(ctx, conn, number); err != nil {
			return err
		}
		i.committed = time.Now()
		t.inserted.Add(1)
	}
	return nil
}

// write inserts one event.
func write(ctx context.Context, conn *pgx.Conn, number int64) error {
	_, err := conn.Exec(ctx, `insert into events (aggregate_type, aggregate_id, event_type, payload) values ('order', $1, 'created', $2)`,
		strconv.FormatInt(number, 10), numberedPayload(number))
	return err
}

// numberedPayload ends with the event's number, also after jsonb has reordered its members.
func numberedPayload(number int64) string {
	return `{"line": 1, "text": "` + pad + `", "order": ` + strconv.FormatInt(number, 10) + `}`
}

// parseNumber returns the number in a message's body. The payload may be inside a JSON string, as Debezium sends it by default.
func parseNumber(body []byte) (int64, error) {
	_, rest, _ := bytes.Cut(body, []byte(`"order`))
	_, rest, _ = bytes.Cut(rest, []byte(": "))
	digits, _, _ := bytes.Cut(rest, []byte("}"))
	return strconv.ParseInt(string(digits), 10, 64)
}

// pad makes a payload of about 200 bytes.
const pad = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef" +
	"0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef"

// arrive is called for one message after the other.
func (t *traffic) arrive(msg jetstream.Msg) {
	number, err := parseNumber(msg.Data())
	if err != nil {
		return // not ours: it is waited for in vain
	}
	t.inserts[number].arrived = time.Now()
	t.arrived.Add(1)
}

// made are the inserts that were made: numbers are taken in order, and what is
// taken is inserted.
func (t *traffic) made() []insert { return t.inserts[:t.inserted.Load()] }

// rate is of insert and arrival together, a second.
func (t *traffic) rate() float64 { return float64(len(t.made())) / t.took.Seconds() }

func (t *traffic) summary() LatencyRun {
	commit := t.sorted(func(i insert) time.Duration { return i.committed.Sub(i.sent) })
	arrival := t.sorted(func(i insert) time.Duration { return i.arrived.Sub(i.sent) })
	return LatencyRun{
		Rate: t.rate(), Commit: measure.Quantile(commit, 0.5), CommitP99: measure.Quantile(commit, 0.99),
		P50: measure.Quantile(arrival, 0.5), P99: measure.Quantile(arrival, 0.99), P999: measure.Quantile(arrival, 0.999),
	}
}

// delayAfterCommit returns a quantile of the time from the answer to a commit until the consumer has the event, in milliseconds.
func (t *traffic) delayAfterCommit(quantile float64) float64 {
	return measure.Quantile(t.sorted(func(i insert) time.Duration { return i.arrived.Sub(i.committed) }), quantile)
}

func (t *traffic) sorted(figure func(insert) time.Duration) []time.Duration {
	var all []time.Duration
	for _, i := range t.made() {
		all = append(all, figure(i))
	}
	slices.Sort(all)
	return all
}
