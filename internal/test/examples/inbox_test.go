package examples

import (
	"cmp"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// inboxCases run against the inbox in Go and the one in TypeScript.
var inboxCases = map[string]func(*inboxLab){
	"keys":                      checkKeys,
	"keys from before upgrade":  checkKeysFromBeforeUpgrade,
	"rows with own":             func(l *inboxLab) { checkRowsOfRealRelay(l, "own", "cloudevents") },
	"rows with any":             func(l *inboxLab) { checkRowsOfRealRelay(l, "any", "minimal") },
	"dead letters":              checkDeadLetters,
	"no dead letters in outage": checkOutagesMakeNoDeadLetters,
	"timeout":                   checkTimeoutEndsWorkInPostgres,
	"frozen replica":            checkFrozenReplicaFreesItsLocks,
	"silent failover":           checkSilentFailover,
	"commit that rolls back":    checkCommitThatRollsBack,
	"crashes":                   checkCrashes,
	"recreated consumer":        checkRecreatedConsumer,
}

func TestInboxes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	email := (&shop{TB: t}).node("node", "email", "testdata/recorder/recorder.ts")
	languages := map[string]inboxLab{
		"go":   {email: []string{build(t, "orders"), "email"}, recorder: []string{build(t, "testdata/recorder")}},
		"node": {email: []string{email.Path, email.Args[1]}, recorder: []string{email.Path, filepath.Join(filepath.Dir(email.Args[1]), "recorder.js")}},
	}
	for name, check := range inboxCases {
		for language, l := range languages {
			t.Run(name+"/"+language, func(t *testing.T) {
				t.Parallel()
				l.prepare(t)
				check(&l)
			})
		}
	}
}

// This case also runs in `make test`, which doesn't need Node.js.
func TestKeysOfInboxInGo(t *testing.T) {
	t.Parallel()
	l := &inboxLab{email: []string{build(t, "orders"), "email"}}
	l.prepare(t)
	checkKeys(l)
}

// inboxLab has the servers of one case, and the command lines of two programs that use the same inbox.
type inboxLab struct {
	*shop
	email    []string
	recorder []string
}

func (l *inboxLab) prepare(t *testing.T) {
	l.shop = setupWithoutOutbox(t)
	l.createStream(jetstream.LimitsPolicy)
	l.exec(l.readExample("orders/tables.sql"))
	l.exec(`alter table mails add number bigserial; create table effects (payload jsonb)`)
}

func (s *shop) createStream(retention jetstream.RetentionPolicy) {
	s.Helper()
	_, err := s.js.CreateStream(s.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.*.*"}, Retention: retention})
	s.must(err)
}

func (l *inboxLab) startEmail() *testenv.Process {
	l.Helper()
	p := l.startProgram(l.email, nil)
	p.WaitLog("consuming")
	return p
}

func (l *inboxLab) stop(p *testenv.Process) {
	l.Helper()
	if code := p.Terminate(); code != 0 {
		l.Errorf("exit code %d", code)
	}
}

// formatOrder returns a payload. The customer can have escapes of JSON.
func formatOrder(number int, customer string) string {
	return fmt.Sprintf(`{"order": %d, "customer": "%s", "product": "cup", "quantity": 1}`, number, customer)
}

// sendOrder publishes order 1 of a customer, whose name is also the event's id.
func (s *shop) sendOrder(customer string) {
	s.Helper()
	s.send(nats.Header{"ce-id": {customer}}, formatOrder(1, customer))
}

// awaitIdle waits until the durable consumer has acknowledged all messages.
func (s *shop) awaitIdle(name string) {
	s.Helper()
	testenv.Eventually(s, name+" to finish the stream", func() bool {
		stream, streamErr := s.js.Stream(s.Context(), "EVENTS")
		consumer, err := s.js.Consumer(s.Context(), "EVENTS", name)
		return cmp.Or(streamErr, err) == nil && consumer.CachedInfo().NumAckPending == 0 &&
			consumer.CachedInfo().Delivered.Stream == stream.CachedInfo().State.LastSeq
	})
}

func (s *shop) awaitCount(n int, sql string) {
	s.Helper()
	testenv.Eventually(s, fmt.Sprintf("%d from: %s", n, sql), func() bool { return s.count(sql) == n })
}

// readMails returns the recipients of an order's mails, in the order of their handling.
func (l *inboxLab) readMails(order int) (recipients string) {
	l.Helper()
	l.must(l.sql.QueryRow(l.Context(), `select coalesce(string_agg(recipient, ' ' order by number), '') from mails where order_id = $1`, order).Scan(&recipients))
	return recipients
}

// requireMails waits for the consumer, and then compares the mails of order 1.
func (l *inboxLab) requireMails(want string) {
	l.Helper()
	l.awaitIdle("email")
	if got := l.readMails(1); got != want {
		l.Errorf("mails: %q, want %q", got, want)
	}
}

// readStreamAgain stops the replicas, deletes their durable consumer, and waits until a new process has read the whole stream.
func (l *inboxLab) readStreamAgain(replicas ...*testenv.Process) {
	l.Helper()
	for _, p := range replicas {
		l.stop(p)
	}
	l.must(l.js.DeleteConsumer(l.Context(), "EVENTS", "email"))
	l.startEmail()
	l.awaitIdle("email")
}
