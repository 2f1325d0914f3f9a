package examples

import (
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
)

const order = `{"order": 1, "customer": "Ada", "product": "cup", "quantity": 2}`

// requireEffects fails the test unless order 1 has had its effects of one time.
func (s *shop) requireEffects(consumer string) {
	s.Helper()
	s.require(1, `select count(*) from inbox where consumer = $1`, consumer)
	if consumer == "email" {
		s.require(1, `select count(*) from mails where order_id = 1`)
		return
	}
	s.require(1, `select count(*) from parcels where order_id = 1`)
	s.require(8, `select count from shelf where product = 'cup'`)
}

// An event that the stream has twice has one effect.
func TestEventThatComesTwice(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, service := range []string{"inventory", "email"} {
		t.Run(service, func(t *testing.T) {
			s := setup(t)
			consumer := s.start(service, "msg=consuming")
			s.publish("first", "event_1", order)
			s.publish("second", "event_1", order)
			consumer.WaitLog("msg=repeat")
			s.awaitAnswered(service, 2)
			s.requireEffects(service)
			if code := consumer.Terminate(); code != 0 {
				t.Errorf("exit code %d", code)
			}
		})
	}
}

// Neither minimal headers nor examples/consumer next to it cost the service an event.
func TestMinimalHeadersBesideAnotherExample(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	s := setup(t)
	s.publishMinimal("event_1", order)
	printer := testenv.StartBinary(t, build(t, "consumer"), map[string]string{"NATS_URL": s.nats.URL()})
	testenv.Eventually(t, "both messages to be printed", func() bool { return strings.Count(printer.Logs(), order) == 2 })
	s.start("email", "msg=repeat")
	s.requireEffects("email")
}

// hold locks what the consumer must write, waits until it does wait there, and
// returns what lets it continue.
func (s *shop) hold(table string, publish func()) (release func()) {
	s.Helper()
	tx, err := s.connect().Begin(s.Context())
	s.must(err)
	_, err = tx.Exec(s.Context(), "lock table "+pgx.Identifier{table}.Sanitize()+" in exclusive mode")
	s.must(err)
	publish()
	testenv.Eventually(s, "the consumer to wait for "+table, func() bool {
		return s.count(`select count(*) from pg_locks where not granted and relation = $1::regclass
			and database = (select oid from pg_database where datname = current_database())`, table) == 1
	})
	return func() { s.Helper(); s.must(tx.Commit(s.Context())) }
}

// An error that passes lets the event come again later, before those behind it.
func TestErrorThatPasses(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setup(t)
	consumer := s.start("inventory", "msg=consuming")
	s.publish("event_0", "event_0", `{"order": 2, "customer": "Ben", "product": "pot", "quantity": 1}`)
	s.publish("event_1", "event_1", order)
	consumer.WaitLog("no row for pot in table shelf")
	s.require(0, `select count(*) from inbox`)
	s.exec(`insert into shelf values ('pot', 1)`)
	s.awaitAnswered("inventory", 2)
	s.requireEffectsInOrder("event_0", "event_1")
}

func (s *shop) requireEffectsInOrder(events ...string) {
	s.Helper()
	var got []string
	s.must(s.sql.QueryRow(s.Context(), `select array_agg(event_id order by handled_at) from inbox`).Scan(&got))
	if strings.Join(got, " ") != strings.Join(events, " ") {
		s.Errorf("handled %v, want %v", got, events)
	}
}

// Order, event and reservation are there together or not at all.
func TestShop(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setup(t)
	service := s.start("shop", "msg=serving")
	address := regexp.MustCompile(`address=(\S+)`).FindStringSubmatch(service.Logs())[1]
	const trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
	post := func(body string) (status int, answer string) {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+address+"/orders", strings.NewReader(body))
		s.must(err)
		request.Header.Set("traceparent", trace)
		response, err := http.DefaultClient.Do(request)
		s.must(err)
		defer response.Body.Close()
		text, err := io.ReadAll(response.Body)
		s.must(err)
		return response.StatusCode, string(text)
	}
	for body, want := range map[string]int{
		`{"customer": "Eve", "product": "cup", "quantity": 11}`: http.StatusConflict,
		`{"customer": "Eve", "product": "pot", "quantity": 1}`:  http.StatusConflict,
		`{"customer": "Eve", "product": "cup", "quantity": -1}`: http.StatusBadRequest,
		`cup`: http.StatusBadRequest,
	} {
		if status, answer := post(body); status != want {
			t.Errorf("%s: %d %s, want %d", body, status, answer, want)
		}
	}
	s.require(0, `select (select count(*) from orders) + (select count(*) from events where aggregate_type <> 'history')`)

	status, answer := post(`{"customer": "Ada", "product": "cup", "quantity": 2}`)
	if status != http.StatusCreated {
		t.Fatalf("%d %s", status, answer)
	}
	s.require(8, `select available from stock where product = 'cup'`)
	s.require(1, `select count(*) from orders as o join events as e on e.aggregate_id = o.id::text
		where e.aggregate_type = 'order' and e.event_type = 'placed' and position(e.id in $1) > 0
			and e.payload = jsonb_build_object('order', o.id, 'customer', 'Ada', 'product', 'cup', 'quantity', 2)
			and e.headers = jsonb_build_object('traceparent', $2::text)`, answer, trace)
	http.DefaultClient.CloseIdleConnections()
	if code := service.Terminate(); code != 0 {
		t.Errorf("exit code %d", code)
	}
}
