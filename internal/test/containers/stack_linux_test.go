package containers

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv"
)

// awaitEngine waits for the engine, and makes the images to start from.
func awaitEngine(t *testing.T) {
	t.Helper()
	folder := os.Getenv(variable)
	t.Cleanup(func() {
		if t.Failed() {
			log, err := os.ReadFile(filepath.Join(folder, "log"))
			t.Logf("the engine's log (%v):\n%s", err, log[max(0, len(log)-4<<10):])
		}
	})
	testenv.Eventually(t, "the container engine", func() bool { return exec.Command("docker", "version").Run() == nil })
	run(t, `script=$PWD/internal/test/containers/standins.sh && cd $CONTAINERS_FOLDER && sh $script`)
}

// run runs commands in the project's folder, and returns what they print.
func run(t *testing.T, commands string) string {
	t.Helper()
	began := time.Now()
	cmd := exec.Command("bash", "-e", "-c", commands)
	cmd.Dir = project
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s\n%v\n%s", commands, err, out)
	}
	t.Logf("%s (%s)", commands, time.Since(began).Round(time.Second))
	return string(out)
}

// stack is what an application and a consumer see of the containers.
type stack struct {
	url string // of the database
	js  jetstream.JetStream
}

func connect(t *testing.T) *stack {
	t.Helper()
	s := &stack{url: "postgres://app:app@127.0.0.1:5432/app"}
	s.query(t, "CREATE SEQUENCE load")
	nc, err := nats.Connect("nats://127.0.0.1:4222", nats.MaxReconnects(-1))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	if s.js, err = jetstream.New(nc); err != nil {
		t.Fatal(err)
	}
	return s
}

// strike has an application insert events while the fault strikes, and compares the stream with the table afterwards.
func (s *stack) strike(t *testing.T, f fault) {
	rows := max(f.rows, 10)
	ctx, stop := context.WithCancel(t.Context())
	var application sync.WaitGroup
	application.Go(func() { s.insert(ctx, rows) })
	defer application.Wait()
	defer stop()
	s.progress(t, rows)
	for _, step := range f.steps {
		run(t, step)
		s.progress(t, rows)
	}
	stop()
	application.Wait()
	s.audit(t)
}

// largestBacklog is where the application pauses. Otherwise a slow step leaves more events than can be awaited.
const largestBacklog = 60_000

// insert inserts events until ctx ends, one transaction after the other, so that their order is known: each event has
// the next number.
func (s *stack) insert(ctx context.Context, rows int) {
	whole := context.WithoutCancel(ctx) // no transaction is left without an answer, unless Postgres dies
	for ; ctx.Err() == nil; wait.For(ctx, 100*time.Millisecond) {
		conn, err := pgx.Connect(ctx, s.url)
		for err == nil && ctx.Err() == nil {
			_, err = conn.Exec(whole, `INSERT INTO events (aggregate_type, event_type, payload)
				SELECT 'load', 'numbered', jsonb_build_object('n', nextval('load')) FROM generate_series(1, $1)
				WHERE NOT EXISTS (SELECT FROM events WHERE status = 'pending' OFFSET $2)`, rows, largestBacklog)
			_ = wait.For(ctx, 50*time.Millisecond)
		}
		if conn != nil {
			conn.Close(whole)
		}
	}
}

// progress waits until the events of some more transactions are in the stream.
func (s *stack) progress(t *testing.T, rows int) {
	t.Helper()
	var first uint64
	testenv.Eventually(t, "more events in the stream", func() bool {
		stream, err := s.js.Stream(t.Context(), "EVENTS")
		if err != nil {
			return false
		}
		last := stream.CachedInfo().State.LastSeq
		if first == 0 {
			first = last
		}
		return last > first+uint64(5*rows)
	})
}

// audit waits until all events are published. Then the stream has each of them once, in the order of the commits, and
// the relay never had to be restarted.
func (s *stack) audit(t *testing.T) {
	t.Helper()
	testenv.Eventually(t, "all events to be published", func() bool {
		return len(s.query(t, "SELECT id FROM events WHERE status = 'pending' LIMIT 1")) == 0
	})
	want, got := s.query(t, "SELECT id FROM events WHERE aggregate_type = 'load' ORDER BY (payload->>'n')::bigint"), s.read(t)
	if !slices.Equal(got, want) {
		same := 0
		for same < min(len(got), len(want)) && got[same] == want[same] {
			same++
		}
		t.Errorf("%d events were committed, and the stream has %d: they differ from number %d on", len(want), len(got), same+1)
	}
	if restarts := run(t, "docker inspect --format '{{.RestartCount}}' outbox-relay-relay-1"); restarts != "0\n" {
		t.Errorf("the relay was restarted %s times", restarts)
	}
}

// query returns the first column.
func (s *stack) query(t *testing.T, sql string) []string {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), s.url)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	rows, _ := conn.Query(t.Context(), sql)
	column, err := pgx.CollectRows(rows, pgx.RowTo[string]) // which returns the query's error, too
	if err != nil {
		t.Fatal(err)
	}
	return column
}

// read returns the ids of the numbered events in the stream.
func (s *stack) read(t *testing.T) (ids []string) {
	t.Helper()
	consumer, err := s.js.OrderedConsumer(t.Context(), "EVENTS", jetstream.OrderedConsumerConfig{
		FilterSubjects: []string{"events.load.>"}, HeadersOnly: true})
	if err != nil {
		t.Fatal(err)
	}
	messages, err := consumer.Messages()
	if err != nil {
		t.Fatal(err)
	}
	defer messages.Stop()
	for pending := uint64(1); pending > 0; {
		message, err := messages.Next()
		if err != nil {
			t.Fatal(err)
		}
		metadata, err := message.Metadata()
		if err != nil {
			t.Fatal(err)
		}
		ids, pending = append(ids, message.Headers().Get("Nats-Msg-Id")), metadata.NumPending
	}
	return ids
}
