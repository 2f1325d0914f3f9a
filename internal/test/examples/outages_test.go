package examples

import (
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

const stuck = 75 * time.Second // more than two missed heartbeats of a pull request, and than every delay of the first deliveries

func (s *shop) startNode(cmd *exec.Cmd, url string) *testenv.Relay {
	s.Helper()
	p := testenv.StartBinary(s, cmd.Path, map[string]string{"DATABASE_URL": url, "NATS_URL": s.nats.URL()}, cmd.Args[1:]...)
	p.WaitLog("consuming")
	return p
}

// As TestMalformedEvent has it for Go: an order without a customer can never be handled, and holds nobody up.
func TestNodeMalformedOrder(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setup(t)
	s.startNode(s.node("node", "email"), s.url)
	s.publish("event_0", "event_0", `{"order": 2, "product": "cup", "quantity": 1}`)
	s.publish("event_1", "event_1", order)
	testenv.EventuallyWithin(t, stuck, "the mail of order 1", func() bool { return s.count(`select count(*) from mails where order_id = 1`) == 1 })
}

// A handler that expects an error of Postgres, and continues: the transaction is aborted, and "commit" rolls back.
const tolerant = `import { connect } from '@nats-io/transport-node'
import pg from 'pg'
import { consume } from './inbox.js'
const db = new pg.Pool({ connectionString: process.env.DATABASE_URL })
const nc = await connect({ servers: process.env.NATS_URL, maxReconnectAttempts: -1 })
await consume<{ order: number }>(nc, { name: 'tolerant', stream: 'EVENTS', subject: 'events.order.placed', db,
  handle: async (tx, { data }) => {
    await tx.query("insert into mails values ($1, 'Ada', 'Thank you')", [data.order])
    try {
      await tx.query("insert into shelf values ('cup', 0)")
    } catch (err) {
      if ((err as { code?: string }).code !== '23505') throw err // it is there already
    }
  } }, new AbortController().signal)
`

// What was rolled back is not answered.
func TestNodeCommitThatRollsBack(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setup(t)
	cmd := s.node("node", "email")
	dir := filepath.Dir(filepath.Dir(cmd.Args[1]))
	s.must(os.WriteFile(filepath.Join(dir, "tolerant.ts"), []byte(tolerant), 0o600))
	compile := exec.Command(filepath.Join(dir, "node_modules", ".bin", "tsc"))
	compile.Dir = dir
	if out, err := compile.CombinedOutput(); err != nil {
		t.Fatalf("tsc: %v\n%s", err, out)
	}
	cmd.Args[1] = filepath.Join(dir, "dist", "tolerant.js")
	p := s.startNode(cmd, s.url)
	s.publish("event_1", "event_1", order)
	testenv.Eventually(t, "an answer", func() bool {
		return strings.Contains(p.Logs(), "handled event_1") || strings.Contains(p.Logs(), "not handled yet event_1")
	})
	if strings.Contains(p.Logs(), "handled event_1") && !strings.Contains(p.Logs(), "not handled yet") {
		s.awaitAnswered("tolerant", 1)
		s.require(1, `select count(*) from inbox where event_id = 'event_1'`)
		s.require(1, `select count(*) from mails where order_id = 1`)
	}
}

// resumes fails the test if the consumer neither handles an event of the new stream nor ends, so that it is started again.
func (s *shop) resumes(p *testenv.Relay, effect string) {
	s.Helper()
	_, err := s.js.CreateStream(s.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
	s.must(err)
	s.publish("event_1", "event_1", order)
	testenv.EventuallyWithin(s, stuck, "the event's effect, or the consumer's end", func() bool { return !p.Running() || s.count(effect) == 1 })
	if !p.Running() && p.Wait(time.Second) == 0 {
		s.Error("the consumer gave up, and its exit code is 0")
	}
}

// The stream is deleted and made again while the consumer is connected.
func TestNodeStreamMadeAgain(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setup(t)
	p := s.startNode(s.node("node", "email"), s.url)
	s.must(s.js.DeleteStream(t.Context(), "EVENTS"))
	s.resumes(p, `select count(*) from mails`)
}

// NATS loses its disk, and the stream is made again.
func TestGoStreamMadeAgain(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setup(t)
	p := s.start("email", "msg=consuming")
	s.nats.Stop()
	s.must(os.RemoveAll(s.nats.StoreDir()))
	s.nats.Restart()
	testenv.Eventually(t, "NATS", func() bool { _, err := s.js.AccountInfo(t.Context()); return err == nil })
	s.resumes(p, `select count(*) from mails`)
}

// A connection that passes nothing any more is given up, and the event handled by a new one.
func TestDatabaseFailsOverSilently(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for _, language := range []string{"go", "node"} {
		t.Run(language, func(t *testing.T) {
			t.Parallel()
			s := setup(t)
			address, err := url.Parse(s.url)
			s.must(err)
			proxy := testenv.NewProxy(t, address.Host)
			address.Host = proxy.Addr()
			through := address.String()
			if language == "go" {
				testenv.StartBinary(s, build(s, "orders"), map[string]string{"DATABASE_URL": through, "NATS_URL": s.nats.URL()}, "email").WaitLog("msg=consuming")
			} else {
				s.startNode(s.node("node", "email"), through)
			}
			s.publish("event_0", "event_0", strings.Replace(order, `"order": 1`, `"order": 2`, 1))
			testenv.Eventually(t, "the first mail", func() bool { return s.count(`select count(*) from mails`) == 1 })
			s.awaitAnswered("email", 1)
			proxy.Strand()
			s.publish("event_1", "event_1", order)
			testenv.EventuallyWithin(t, stuck, "the mail of order 1, by a new connection", func() bool { return s.count(`select count(*) from mails where order_id = 1`) == 1 })
		})
	}
}
