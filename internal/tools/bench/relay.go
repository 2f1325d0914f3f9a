package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/test/testenv/pgserver/child"
	"outbox-relay/internal/tools/bench/measure"
)

const stream = "EVENTS"

// relay is a running relay, or another program that the bench has started, such as the poller.
type relay struct {
	*child.Process
	log bytes.Buffer
	// stopCode is the exit code with which the program answers SIGTERM.
	stopCode int
}

// startRelay starts a relay of the database, on the broker's remote host if it has one.
func (s *servers) startRelay(d *measure.Database, b *broker, settings ...string) (*relay, error) {
	cmd, postgresURL := exec.Command(s.relayProgram), d.URL
	if b.remote != nil {
		program, args := b.remote.Wrap(s.relayProgram)
		cmd, postgresURL = exec.Command(program, args...), strings.Replace(d.URL, loopback, b.remote.Host, 1)
	}
	cmd.Env = relayEnvironment(postgresURL, d, b, settings...)
	return startLogged(cmd)
}

// relayEnvironment returns the variables of a relay that reaches the database by this URL.
func relayEnvironment(postgresURL string, d *measure.Database, b *broker, settings ...string) []string {
	return append([]string{
		"OUTBOX_POSTGRES_URL=" + postgresURL,
		"OUTBOX_NATS_URL=" + b.url(),
		"OUTBOX_NATS_CA=" + b.certificate,
		"OUTBOX_SLOT=" + d.Slot("relay"),
		"OUTBOX_STREAM=" + stream,
		"OUTBOX_HTTP_ADDR=",
	}, settings...)
}

// startLogged starts a program, and keeps its log for the case that it fails.
func startLogged(cmd *exec.Cmd) (*relay, error) {
	r := &relay{}
	cmd.Stderr = &r.log
	var err error
	r.Process, err = child.Start(cmd, syscall.SIGKILL)
	return r, err
}

// ownColumns are those of an application's table that the settings name.
var ownColumns = []string{"aggregate_type", "aggregate_id", "event_type", "payload", "status", "created_at", "published_at"}

func (w Workload) settings() []string {
	all := []string{"OUTBOX_AFTER_PUBLISH=" + w.AfterPublish, "OUTBOX_HEADERS=" + w.Headers, "OUTBOX_MESSAGE_ID=" + w.MessageID, fmt.Sprint("OUTBOX_STREAM_REPLICAS=", w.Replicas)}
	if w.OwnID == "" {
		return all
	}
	for _, column := range ownColumns {
		all = append(all, "OUTBOX_COLUMN_"+strings.ToUpper(column)+"="+column)
	}
	return append(all, "OUTBOX_TABLE_LAYOUT=as-is", "OUTBOX_STATUS_PENDING=pending", "OUTBOX_STATUS_PUBLISHED=published")
}

// stop ends the relay. An exit code other than stopCode is an error.
func (r *relay) stop() error {
	_ = r.Signal(syscall.SIGTERM) // it may have ended
	if code := r.ExitCode(); code != r.stopCode {
		return fmt.Errorf("relay: exit code %d\n%s", code, r.log.Bytes())
	}
	return nil
}

// checkRunning returns an error if the program has ended.
func (r *relay) checkRunning() error {
	if r.Running() {
		return nil
	}
	return fmt.Errorf("the program has ended by itself\n%s", r.log.Bytes())
}

// awaitCheckpoint waits until this is so of the relay's checkpoint.
func (r *relay) awaitCheckpoint(ctx context.Context, d *measure.Database, condition string) error {
	return await(ctx, "the checkpoint: "+condition, 10*time.Millisecond, func() (bool, error) {
		done, err := postgres.Value[bool](ctx, d.SQL, `select exists (select from outbox_relay_checkpoints where slot = $1 and `+condition+`)`, d.Slot("relay"))
		return done || !r.Running(), err
	})
}

// streaming is so of a relay that has made its slot and its stream.
const streaming = `phase = 'streaming'`

// makeRelaySlot runs the relay until it has made its slot and its stream.
func (s *servers) makeRelaySlot(ctx context.Context, d *measure.Database, b *broker, settings ...string) error {
	r, err := s.startRelay(d, b, settings...)
	if err != nil {
		return err
	}
	return errors.Join(r.awaitCheckpoint(ctx, d, streaming), r.stop())
}

// readByRelay measures the relay from the first stored event to the last one, by
// the stream's own timestamps; where outcomes are written to the rows, to the last
// that is recorded.
func (s *servers) readByRelay(ctx context.Context, d *measure.Database, b *broker, w Workload) (m Relayed, err error) {
	before, err := b.cpu()
	if err != nil {
		return m, err
	}
	r, err := s.startRelay(d, b, w.settings()...)
	if err != nil {
		return m, err
	}
	err = r.awaitCheckpoint(ctx, d, fmt.Sprintf("stream_sequence >= %d", w.Events)) // then its whole work is in its figures
	recorded := time.Now()
	var used usage
	if err == nil && r.Running() {
		used, err = r.usage(ctx, d, b)
	}
	if err := errors.Join(err, r.stop()); err != nil {
		return m, err
	}
	took, first, err := b.storing(ctx, stream, w.Events)
	if err != nil {
		return m, err
	}
	m = Relayed{CPU: measure.Each(r.CPU(), w.Events), NATS: measure.Each(used.nats-before, w.Events),
		Walsender: measure.Each(used.walsender, w.Events), Memory: float64(used.relayMemory) / (1 << 20)}
	if w.AfterPublish == "keep" {
		m.Rate = w.rate(took)
		return m, nil
	}
	m.Rate = w.rate(recorded.Sub(first))
	left, err := postgres.Value[int](ctx, d.SQL, `select count(*) from events where status = 'pending'`)
	if err == nil && left > 0 {
		err = fmt.Errorf("%d rows are still pending", left)
	}
	return m, err
}

// usage is what the processes have used up to a moment.
type usage struct {
	at                     time.Time
	relay, nats, walsender time.Duration // of CPU
	relayMemory            int64         // peak, in bytes
	natsMemory             int64         // of the first node, at present
	events                 uint64        // messages in the stream, where that is asked for
}

func (r *relay) usage(ctx context.Context, d *measure.Database, b *broker) (u usage, err error) {
	walsender, err := postgres.Value[int](ctx, d.SQL, `select active_pid from pg_replication_slots where slot_name = $1`, d.Slot("relay"))
	if err != nil {
		return u, err
	}
	var errs [5]error
	u.at = time.Now()
	u.relay, errs[0] = machine.ProcessCPU(r.Pid())
	u.nats, errs[1] = b.cpu()
	u.walsender, errs[2] = machine.ProcessCPU(walsender)
	u.relayMemory, errs[3] = machine.Peak.Of(r.Pid())
	u.natsMemory, errs[4] = machine.Resident.Of(b.nodes[0].Pid())
	return u, errors.Join(errs[:]...)
}
