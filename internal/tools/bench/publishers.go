package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

// publisher is the poller, a relay, the floor or Debezium, with a database and an empty stream of its own.
type publisher struct {
	db     *measure.Database
	broker *broker
	start  func() (*relay, error)
	// recorded is a query whether the outcomes of the first $1 events are recorded. It is empty for Debezium.
	recorded string
}

// These modes select the poller, and the tuned Debezium with an empty table. Every other mode is the relay's OUTBOX_AFTER_PUBLISH.
const (
	pollerMode   = "poller"
	debeziumMode = "Debezium"
)

// withPublisher calls use with a publisher that isn't running yet. Its table has so many published rows.
// The statements in prepare run before the relay has a slot.
func (s *servers) withPublisher(ctx context.Context, mode string, history, replicas int, use func(publisher) error, prepare ...string) (err error) {
	if mode == debeziumMode {
		return s.withDebezium(ctx, tunedDebezium, use, prepare...)
	}
	b, err := s.startBroker(ctx, replicas, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	newDatabase := s.outboxes.NewDatabase
	if mode == pollerMode {
		newDatabase = s.outboxes.NewPolledDatabase
	}
	d, err := newDatabase(ctx, history)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	if err := postgres.Each(ctx, d.SQL, prepare...); err != nil {
		return err
	}
	p := publisher{db: d, broker: b}
	if mode == pollerMode {
		p.start = func() (*relay, error) { return startPoller(d.URL, b.url(), b.certificate) }
		p.recorded = fmt.Sprintf(`select processed_at is not null from events where id = $1 + %d`, history)
		_, err = b.js.CreateStream(ctx, jetstream.StreamConfig{Name: stream, Subjects: []string{"events.>"}, Replicas: replicas})
	} else {
		p, err = s.newRelayPublisher(ctx, d, b, []string{"OUTBOX_AFTER_PUBLISH=" + mode, fmt.Sprint("OUTBOX_STREAM_REPLICAS=", replicas)})
	}
	if err != nil {
		return err
	}
	return use(p)
}

// newRelayPublisher returns a relay that has made its slot and its stream, and isn't running.
func (s *servers) newRelayPublisher(ctx context.Context, d *measure.Database, b *broker, settings []string) (publisher, error) {
	p := publisher{db: d, broker: b, recorded: `select stream_sequence >= $1 from outbox_relay_checkpoints`}
	p.start = func() (*relay, error) { return s.startRelay(d, b, settings...) }
	return p, s.makeRelaySlot(ctx, d, b, settings...)
}

// startPoller starts a poller that trusts the certificate in that file, if one is named.
func startPoller(postgresURL, natsURL, certificate string) (*relay, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(program, "poll", postgresURL, natsURL)
	cmd.Env = append(os.Environ(), "SSL_CERT_FILE="+certificate)
	return startLogged(cmd)
}

// drain starts the publisher, calls then as soon as so many events are recorded, and stops it.
func (p publisher) drain(ctx context.Context, events int, then func(*relay) error) error {
	r, err := p.start()
	if err != nil {
		return err
	}
	err = await(ctx, "the backlog to be recorded", 10*time.Millisecond, func() (bool, error) {
		done, err := postgres.Value[bool](ctx, p.db.SQL, p.recorded, events)
		return done || !r.Running(), err
	})
	if err == nil && r.Running() {
		err = then(r)
	}
	return errors.Join(err, r.stop())
}

// whilePublishing starts the publisher, calls use once it has stored a new event, and stops it.
func (p publisher) whilePublishing(ctx context.Context, use func(*relay) error) error {
	r, err := p.start()
	if err != nil {
		return err
	}
	if err = p.publishProbe(ctx, r); err == nil {
		err = use(r)
	}
	return errors.Join(err, r.stop())
}

// publishProbe writes an event with a number of its own, and waits until that is the stream's last message.
func (p publisher) publishProbe(ctx context.Context, r *relay) error {
	number := time.Now().UnixMicro()
	if err := write(ctx, p.db.SQL, number); err != nil {
		return err
	}
	stored, err := p.broker.js.Stream(ctx, stream)
	if err != nil {
		return err
	}
	return await(ctx, "a new event", 5*time.Millisecond, func() (bool, error) {
		last, err := stored.GetLastMsgForSubject(ctx, ">")
		if errors.Is(err, jetstream.ErrMsgNotFound) {
			return false, r.checkRunning()
		}
		if err != nil {
			return false, err
		}
		found, _ := parseNumber(last.Data)
		return found == number, r.checkRunning()
	})
}

// backends returns the process ids of the publisher's sessions. No writer may be connected.
func (p publisher) backends(ctx context.Context) ([]int, error) {
	return postgres.Value[[]int](ctx, p.db.SQL, `select array(select pid from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid())`)
}

// rowReader is the application_name of the connection on which the relay or the floor reads rows.
const rowReader = "outbox-relay commits"

// sumBackendCPU returns the CPU time of those of the publisher's sessions that meet a condition on pg_stat_activity. It leaves out
// a survey's session, which can end at any moment.
func (p publisher) sumBackendCPU(ctx context.Context, condition string) (time.Duration, error) {
	pids, err := postgres.Value[[]int](ctx, p.db.SQL, `select array(select pid from pg_stat_activity
		where datname = current_database() and pid <> pg_backend_pid() and application_name <> 'outbox-relay survey' and `+condition+`)`)
	if err != nil {
		return 0, err
	}
	return sumCPU(pids)
}

func sumCPU(pids []int) (sum time.Duration, err error) {
	for _, pid := range pids {
		used, err := machine.ProcessCPU(pid)
		if err != nil {
			return 0, err
		}
		sum += used
	}
	return sum, nil
}

// duringTransaction calls use while another session keeps open the transaction that sql begins, if it begins one.
func duringTransaction(ctx context.Context, d *measure.Database, sql string, use func() error) error {
	conn, err := pgx.Connect(ctx, d.URL)
	if err != nil {
		return err
	}
	if _, err = conn.Exec(ctx, sql); err == nil {
		err = use()
	}
	return errors.Join(err, conn.Close(ctx))
}
