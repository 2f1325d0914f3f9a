package examples

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/compose-spec/compose-go/v2/dotenv"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// producingSQL returns the blocks of SQL in a section of docs/producing.md.
func producingSQL(t testing.TB, section string) []string {
	t.Helper()
	return manualSQL(t, "producing.md", "## "+section)
}

// manualSQL returns the blocks of SQL from a heading of a page to the next one of its level.
func manualSQL(t testing.TB, name, heading string) []string {
	t.Helper()
	page, err := os.ReadFile(filepath.Join("..", "..", "..", "docs", name))
	if err != nil {
		t.Fatal(err)
	}
	_, text, found := strings.Cut(string(page), "\n"+heading+"\n")
	if !found {
		t.Fatalf("docs/%s has no section %q", name, heading)
	}
	text, _, _ = strings.Cut(text, "\n"+strings.Fields(heading)[0]+" ")
	var blocks []string
	for _, block := range regexp.MustCompile("(?ms)^ *```sql\n(.*?)^ *```$").FindAllStringSubmatch(text, -1) {
		blocks = append(blocks, block[1])
	}
	return blocks
}

// relay starts the relay, or another of its commands, on the shop's servers.
func (s *shop) relay(env map[string]string, args ...string) *testenv.Relay {
	s.Helper()
	all := map[string]string{"OUTBOX_POSTGRES_URL": s.url, "OUTBOX_NATS_URL": s.nats.URL(), "OUTBOX_HTTP_ADDR": ""}
	maps.Copy(all, env)
	return testenv.StartRelay(s, all, args...)
}

// messages reads what the stream has, once it has so many.
func (s *shop) messages(name string, n int) []jetstream.Msg {
	s.Helper()
	stream, err := s.js.Stream(s.Context(), name)
	s.must(err)
	testenv.Eventually(s, fmt.Sprintf("%d messages in %s", n, name), func() bool {
		info, err := stream.Info(s.Context())
		return err == nil && info.State.Msgs >= uint64(n)
	})
	consumer, err := stream.OrderedConsumer(s.Context(), jetstream.OrderedConsumerConfig{})
	s.must(err)
	var messages []jetstream.Msg
	for range n {
		msg, err := consumer.Next()
		s.must(err)
		messages = append(messages, msg)
	}
	info, err := stream.Info(s.Context())
	s.must(err)
	if info.State.Msgs != uint64(n) {
		s.Errorf("%s has %d messages, want %d", name, info.State.Msgs, n)
	}
	return messages
}

// The trigger in docs/producing.md turns each change into an event.
func TestTriggerForEachChange(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setup(t)
	sql := producingSQL(t, "An event for each change of a table")
	s.exec(`create table users (id int primary key, name text)`)
	s.exec(sql[0])
	s.relay(map[string]string{"OUTBOX_SLOT": testenv.SlotName(t, s.url)})
	s.exec(`insert into users values (7, 'Ada')`)
	s.exec(`update users set name = 'Ben' where id = 7`)
	s.exec(`delete from users`)
	type change struct {
		Schema, Table, Action string
		Data, DataOld         map[string]any
	}
	var got []string
	for _, msg := range s.messages("EVENTS", 3) {
		var c change
		s.must(json.Unmarshal(msg.Data(), &c))
		got = append(got, fmt.Sprintf("%s %s %s.%s %s %v %v", msg.Subject(), msg.Headers().Get("ce-subject"), c.Schema, c.Table, c.Action, c.Data["name"], c.DataOld["name"]))
	}
	want := []string{
		"events.users.insert 7 public.users INSERT Ada <nil>",
		"events.users.update 7 public.users UPDATE Ben Ada",
		"events.users.delete 7 public.users DELETE <nil> Ben",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// poller is the program from which one comes: it publishes what is not marked, and
// marks it.
type poller struct {
	*shop
	stop, stopped chan struct{}
	published     atomic.Int64
}

func (s *shop) startPoller() *poller {
	s.Helper()
	p := &poller{shop: s, stop: make(chan struct{}), stopped: make(chan struct{})}
	conn := s.connect()
	_, err := s.js.CreateStream(s.Context(), jetstream.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}})
	s.must(err)
	ctx := context.WithoutCancel(s.Context())
	round := func() error {
		rows, err := conn.Query(ctx, `select id, topic, payload::text from outbox where processed_at is null order by id limit 20`)
		if err != nil {
			return err
		}
		var id int64
		var topic, payload string
		var ids []int64
		for rows.Next() {
			if err := rows.Scan(&id, &topic, &payload); err != nil {
				return err
			}
			msg := &nats.Msg{Subject: topic, Data: []byte(payload), Header: nats.Header{"Nats-Msg-Id": {fmt.Sprint(id)}}}
			if ack, err := s.js.PublishMsg(ctx, msg); err != nil || ack.Duplicate {
				return errors.Join(err, fmt.Errorf("event %d was not stored", id))
			}
			ids = append(ids, id)
		}
		if err := rows.Err(); err != nil {
			return err
		}
		_, err = conn.Exec(ctx, `update outbox set processed_at = now() where id = any ($1)`, ids)
		p.published.Add(int64(len(ids)))
		return err
	}
	go func() {
		defer close(p.stopped)
		for {
			select {
			case <-p.stop:
				return
			default:
			}
			if err := round(); err != nil {
				s.Errorf("poller: %v", err)
				return
			}
		}
	}()
	s.Cleanup(p.end)
	return p
}

func (p *poller) end() {
	select {
	case <-p.stop:
	default:
		close(p.stop)
	}
	<-p.stopped
}

// await waits until the poller has published so many more.
func (p *poller) await(more int64) {
	p.Helper()
	least := p.published.Load() + more
	testenv.Eventually(p, "the poller", func() bool { return p.published.Load() >= least })
}

// startWriter inserts events into the table until end is called, which returns how
// many.
func (s *shop) startWriter() (end func() int) {
	s.Helper()
	conn := s.connect()
	ctx, cancel := context.WithCancel(context.WithoutCancel(s.Context()))
	written := make(chan int)
	go func() {
		n := 0
		for ctx.Err() == nil {
			if _, err := conn.Exec(context.WithoutCancel(ctx), `insert into outbox (topic, key, payload) values ('orders.placed', $1, '{}')`, fmt.Sprint(n)); err != nil {
				s.Errorf("writer: %v", err)
				break
			}
			n++
			time.Sleep(time.Millisecond) // a pace that the poller keeps up with
		}
		written <- n
	}()
	return func() int { cancel(); return <-written }
}

// command runs a command of the relay to its successful end.
func (s *shop) command(env map[string]string, args ...string) {
	s.Helper()
	if code := s.relay(env, args...).Wait(patience); code != 0 {
		s.Fatalf("%s: exit code %d", args[0], code)
	}
}

// initialize returns the variables that init proposes, as Compose reads them.
func (s *shop) initialize(given ...string) map[string]string {
	s.Helper()
	return s.initializeSaying("", given...)
}

// initializeSaying is initialize, and requires these words in init's report. If a verdict is wanted, it follows init's
// advice to wait for a poller that is far behind.
func (s *shop) initializeSaying(words string, given ...string) map[string]string {
	s.Helper()
	var reasons strings.Builder
	var out []byte
	var err error
	testenv.Eventually(s, "the poller to catch up", func() bool {
		reasons.Reset()
		cmd := exec.CommandContext(s.Context(), testenv.Binary(s, "."), "init", "--yes")
		cmd.Env = append(given, "OUTBOX_POSTGRES_URL="+s.url)
		cmd.Stderr = &reasons
		out, err = cmd.Output()
		return words != verdictSame || !strings.Contains(reasons.String(), "let the poller catch up")
	})
	if err != nil || !strings.Contains(reasons.String(), words) {
		s.Fatalf("init ends with %v, and should say %q:\n%s", err, words, &reasons)
	}
	env, err := dotenv.Parse(bytes.NewReader(out))
	s.must(err)
	env["OUTBOX_SLOT"] = testenv.SlotName(s, s.url) // the tests share a cluster
	return env
}

// The steps of docs/switching.md lead from a poller to the relay and back, in the poller's stream and under load. init gets only the two URLs,
// and a consumer stays connected.
func TestSwitchingFromAPollerAndBack(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setupWithoutOutbox(t)
	s.exec(`create table outbox (id bigint generated always as identity primary key, topic text not null, key text, payload jsonb not null, processed_at timestamptz);
		create index on outbox (id) where processed_at is null`)
	poller, end := s.startPoller(), s.startWriter()
	poller.await(100)
	consumer, err := s.js.CreateConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "billing", FilterSubject: "orders.placed",
		AckPolicy: jetstream.AckNonePolicy})
	s.must(err)
	var consumed atomic.Int64
	consuming, err := consumer.Consume(func(msg jetstream.Msg) {
		if id, want := msg.Headers().Get("Nats-Msg-Id"), consumed.Add(1); id != fmt.Sprint(want) || string(msg.Data()) != "{}" {
			t.Errorf("the consumer's message %d is event %s with %s", want, id, msg.Data())
		}
	})
	s.must(err)
	defer consuming.Stop()
	env := s.initialize("OUTBOX_NATS_URL=" + s.js.Conn().ConnectedUrl())
	s.command(env, "migrate")
	poller.await(50)

	poller.end()
	relay := s.relay(env)
	relay.WaitLog("msg=streaming")
	last := s.count(`select max(id) from outbox`)
	testenv.Eventually(t, "the relay to mark new rows", func() bool { return s.count(`select count(processed_at) from outbox`) > last+200 })

	s.command(env, "wait")
	if code := relay.Terminate(); code != 0 {
		t.Errorf("exit code %d", code)
	}
	s.command(env, "drop", env["OUTBOX_SLOT"])
	s.startPoller().await(100)
	written := end()
	testenv.Eventually(t, "the consumer to get every event", func() bool { return consumed.Load() == int64(written) })
	for i, msg := range s.messages("ORDERS", written) {
		if id := msg.Headers().Get("Nats-Msg-Id"); id != fmt.Sprint(i+1) || msg.Subject() != "orders.placed" {
			t.Fatalf("message %d is event %s on %s", i+1, id, msg.Subject())
		}
	}
}
