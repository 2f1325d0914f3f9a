// Package integration shows how parallel tests use `outbox-relay dev`. They need outbox-relay in PATH, NATS, and
// DATABASE_URL with a superuser of a Postgres that has wal_level=logical.
package integration

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func TestOrderEvents(t *testing.T) {
	for _, eventType := range []string{"placed", "paid", "cancelled"} {
		t.Run(eventType, func(t *testing.T) {
			t.Parallel()
			database := createDatabase(t)
			stream := startRelay(t, database)

			// Your service would do this.
			_, err := connect(t, database).Exec(t.Context(),
				`INSERT INTO events (aggregate_type, event_type, payload) VALUES ('order', $1, '{}')`, eventType)
			must(t, err)

			consumer, err := stream.OrderedConsumer(t.Context(), jetstream.OrderedConsumerConfig{})
			must(t, err)
			msg, err := consumer.Next(jetstream.FetchMaxWait(time.Minute))
			must(t, err)
			if !strings.HasSuffix(msg.Subject(), ".order."+eventType) {
				t.Errorf("the first event is %s", msg.Subject())
			}
		})
	}
}

// startRelay runs dev until the test ends, and returns its stream.
func startRelay(t *testing.T, database string) jetstream.Stream {
	js := connectJetStream(t)
	relay := exec.Command("outbox-relay", "dev", "--json")
	relay.Env = append(os.Environ(), "OUTBOX_POSTGRES_URL="+database)
	relay.Stderr = os.Stderr
	output, err := relay.StdoutPipe()
	must(t, err)
	must(t, relay.Start())
	var line struct{ Type, Stream, Message string }
	t.Cleanup(func() {
		must(t, relay.Process.Signal(os.Interrupt)) // it drops its slot
		_, err := io.Copy(io.Discard, output)
		must(t, err)
		must(t, relay.Wait())
		must(t, js.DeleteStream(context.Background(), line.Stream))
	})
	for lines := json.NewDecoder(output); line.Type != "ready"; t.Log(line.Message) {
		must(t, lines.Decode(&line))
	}
	stream, err := js.Stream(t.Context(), line.Stream)
	must(t, err)
	return stream
}

// createDatabase returns the URL of a database that lasts until the test ends.
func createDatabase(t *testing.T) string {
	name := "test_" + strings.ToLower(rand.Text())
	admin := connect(t, os.Getenv("DATABASE_URL"))
	_, err := admin.Exec(t.Context(), "CREATE DATABASE "+name)
	must(t, err)
	t.Cleanup(func() {
		_, err := admin.Exec(context.Background(), "DROP DATABASE "+name)
		must(t, err)
	})
	address, err := url.Parse(os.Getenv("DATABASE_URL"))
	must(t, err)
	address.Path = name
	return address.String()
}

func connect(t *testing.T, database string) *pgx.Conn {
	conn, err := pgx.Connect(t.Context(), database)
	must(t, err)
	t.Cleanup(func() { must(t, conn.Close(context.Background())) })
	return conn
}

func connectJetStream(t *testing.T) jetstream.JetStream {
	nc, err := nats.Connect(cmp.Or(os.Getenv("OUTBOX_NATS_URL"), nats.DefaultURL))
	must(t, err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	must(t, err)
	return js
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
