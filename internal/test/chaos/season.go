package chaos

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/outbox"
	pg "outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
	"outbox-relay/migrations"
)

// plan is what a season is made of.
type plan struct {
	after     string // OUTBOX_AFTER_PUBLISH
	nodes     int    // NATS servers, and replicas of the stream
	relays    int    // processes, all on one slot
	retention retention
	backlog   int    // rows that are there before the slot
	seasoned  bool   // the database has been in use before
	shared    bool   // others publish to the stream, now and then
	several   bool   // the relay has two tables, and others join
	emits     bool   // some events have no row: only the slot brings them, so it is never lost
	shape     *shape // of the tables; nil: the built-in one

	rows        bool // the relay follows rows, and the writers change some
	due         bool // with rows: the tables have a due column
	partitioned bool // with rows and a shape
}

// retention is how messages leave the stream.
type retention string

const (
	kept     retention = "kept"
	expiring retention = "expiring" // after maxAge
	consumed retention = "work queue"
)

// maxAge is far longer than any outage of NATS, so that the witness sees all.
const maxAge = time.Minute

func (p plan) String() string {
	backlog := ""
	if p.backlog > 0 {
		backlog = fmt.Sprintf(", %d rows before the slot", p.backlog)
	}
	database := "fresh"
	if p.seasoned {
		database = "seasoned"
	}
	others := ""
	if p.shared {
		others = ", others publish"
	}
	outbox := ""
	if p.several {
		outbox = ", two tables"
	}
	if p.shape != nil {
		outbox += ", as it is with " + p.shape.name
	}
	if p.partitioned {
		outbox += ", partitioned"
	}
	if p.rows {
		outbox += ", following rows"
	}
	if p.due {
		outbox += " with due times"
	}
	if p.emits {
		outbox += ", events without a row"
	}
	return fmt.Sprintf("%s, %d NATS nodes, messages %s, %d relays%s, on a %s database%s%s", p.after, p.nodes, p.retention, p.relays, backlog, database, outbox, others)
}

// season is a database, a stream and the relays between them, for some faults.
// All its methods are for the goroutine of the test.
type season struct {
	*testing.T
	plan
	random *rand.Rand // draws all that a season does by chance

	database database
	nats     brokers
	relay    executable // what the seats run
	seats    []*seat

	oracle  oracle   // what Postgres itself says was committed
	writers *writers // the load; nil: none yet
	witness *witness // has seen every message
	sampler *sampler // has seen how far the slot was confirmed

	again   int            // at most so often faults strike while the relay heals
	further map[string]int // faults that did, by kind
	gaps    []gap          // in which the publication lacked the table
	renamed []string       // tables that the relay couldn't read for a while
	locked  []gap          // see history.locked
	replays replays

	removedUpTo uint64 // the highest sequence that a fault has purged or let expire
}

// database is the season's own in a cluster that seasons share.
type database struct {
	cluster *pgserver.Cluster
	url     string
	slot    string    // the relays'
	sql     *pgx.Conn // of the test; nil: it is to connect again
}

// brokers are the NATS servers, and the test's own connection to them.
type brokers struct {
	nodes []*testenv.NATSProcess
	nc    *nats.Conn
	js    jetstream.JetStream
}

// executable is the relay, or what runs in its place.
type executable struct {
	program  string
	settings map[string]string
}

// replays are those that were asked for.
type replays struct {
	runs    int
	awaited []string // ids of messages
}

// servers are what seasons share.
type servers struct {
	cluster    *pgserver.Cluster
	natsBinary string
	disks      bool // of the NATS servers' own, which can be full
}

// newSeason makes everything but the load and the relays.
func newSeason(t *testing.T, shared servers, p plan, random *rand.Rand, program string, settings map[string]string) *season {
	t.Helper()
	s := &season{T: t, plan: p, random: random, database: database{cluster: shared.cluster},
		relay: executable{program, settings}, again: 3, further: map[string]int{}}
	s.openDatabase()
	startNATS := testenv.NATSProcesses
	if shared.disks {
		startNATS = testenv.NATSOnDisks
	}
	s.nats.nodes = startNATS(t, shared.natsBinary, p.nodes)
	s.dial()
	if p.retention == consumed {
		s.createWorkQueue()
	}
	for range p.relays {
		s.seats = append(s.seats, s.newSeat())
	}
	s.witness = newWitness(s.nats.js, s.retention == consumed)
	s.sampler = &sampler{url: s.database.url, slot: s.database.slot, slots: []slotLife{{}}}
	return s
}

// begin starts the relays: the first one streams before anything is inserted, so
// that every event comes through the slot, or it finds the plan's backlog.
func (s *season) begin() {
	s.Helper()
	if s.backlog > 0 {
		s.sampler.slots[0].late = true
		for left := s.backlog; left > 0; left -= backlogPart {
			s.insert(min(left, backlogPart))
		}
	}
	s.seats[0].start()
	if s.backlog == 0 {
		s.seats[0].relay.WaitLog("msg=streaming")
	}
	for _, seat := range s.seats[1:] {
		seat.start()
	}
	s.observe()
}

// backlogPart is how many rows of a backlog a transaction has.
const backlogPart = 5000

func (s *season) must(err error) {
	if err != nil {
		s.Helper()
		s.Fatal(err)
	}
}

func (s *season) openDatabase() {
	s.Helper()
	switch {
	case s.shape != nil:
		s.openOwnDatabase()
		s.migrate("public")
	case s.seasoned:
		s.database.url = testenv.SeasonedDatabase(s.T, s.database.cluster)
		testenv.GrantRoles(s, s.database.url, "OUTBOX_AFTER_PUBLISH")
		if s.rows {
			s.runMigrate("public")
		}
	default:
		s.database.url = testenv.Database(s.T, s.database.cluster)
		s.migrate("public")
	}
	if s.seasoned {
		testenv.Busy(s, s.database.url, neighbourRate)
	}
	if s.several {
		s.exec(`create schema other`)
		s.migrate("other")
		s.grant("other")
	}
	s.database.slot = testenv.SlotName(s, s.database.url)
	s.Cleanup(s.hangUp)
	s.oracle = oracle{slot: s.database.slot + "_oracle"}
	s.query(s.oracle.create)
}

func (s *season) migrate(schema string) {
	s.Helper()
	if s.shape != nil {
		s.addOwnTable(schema)
		return
	}
	config, err := pgx.ParseConfig(s.database.url)
	s.must(err)
	target := migrations.Target{Schema: schema, Table: "events", Publication: "outbox_relay"}
	s.must(migrations.Up(s.Context(), config, target, slog.New(slog.DiscardHandler)))
	if s.rows {
		s.runMigrate(schema)
	}
}

// grant lets the relay's role, which a seasoned database has, work with the schema's table.
func (s *season) grant(schema string) {
	s.Helper()
	if s.seasoned && s.shape == nil && !s.rows { // otherwise migrate has done that
		table := outbox.Table{Schema: schema, Name: "events", Publication: "outbox_relay", Mode: outbox.Mode(s.after)}
		s.once(func(ctx context.Context, conn *pgx.Conn) error {
			return table.Grant(ctx, conn, outbox.Roles{Relay: testenv.RelayName}, outbox.Uses{})
		})
	}
}

// tables are those of the relay when the season begins.
func (p plan) tables() []string {
	if p.several {
		return []string{"public.events", "other.events"}
	}
	return []string{"public.events"}
}

// neighbourRate is how many rows per second a seasoned database's neighbour changes.
const neighbourRate = 500

// notHistory excludes the rows that a seasoned database had before its season.
const notHistory = `aggregate_type <> '` + testenv.History + `'`

// dial connects the test itself to NATS, past the proxies.
func (s *season) dial() {
	s.Helper()
	var urls []string
	for _, node := range s.nats.nodes {
		urls = append(urls, node.URL())
	}
	var err error
	s.nats.nc, err = nats.Connect(strings.Join(urls, ","), nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond),
		nats.PingInterval(2*time.Second), nats.Timeout(time.Second))
	s.must(err)
	s.Cleanup(s.nats.nc.Close)
	s.nats.js, err = jetstream.New(s.nats.nc)
	s.must(err)
}

func (s *season) createWorkQueue() {
	s.Helper()
	s.jetStream("create the work queue", func(ctx context.Context) error {
		_, err := s.nats.js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: streamName, Subjects: []string{"events.*.*"},
			Retention: jetstream.WorkQueuePolicy, Replicas: s.nodes, Duplicates: duplicateWindow})
		return err
	})
}

// duplicateWindow is so short that it cannot help: nothing is sent again so soon.
const duplicateWindow = 100 * time.Millisecond

// observe starts what watches: the witness and the sampler.
func (s *season) observe() {
	ctx, cancel := context.WithCancel(context.Background())
	var group sync.WaitGroup
	group.Go(func() { s.witness.run(ctx) })
	group.Go(func() { s.sampler.run(ctx) })
	s.Cleanup(func() { cancel(); group.Wait() })
}

// write starts the load.
func (s *season) write(rate int) {
	s.writers = newWriters(s.database.url, s.plan, rate, s.random.Uint64())
	s.Cleanup(s.writers.stop)
}

// query uses the season's own connection to Postgres, and makes a new one until
// that works.
func (s *season) query(use func(context.Context, *pgx.Conn) error) {
	s.Helper()
	var err error
	defer func() { s.explain(err) }()
	testenv.Eventually(s.T, "an answer from Postgres", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err = s.attempt(ctx, use); err != nil {
			s.hangUp()
		}
		return err == nil
	})
}

// explain says why something was waited for in vain.
func (s *season) explain(err error) {
	if err != nil {
		s.Logf("the last attempt: %v", err)
	}
}

func (s *season) attempt(ctx context.Context, use func(context.Context, *pgx.Conn) error) (err error) {
	if s.database.sql == nil {
		if s.database.sql, err = pgx.Connect(ctx, s.database.url); err != nil {
			return err
		}
	}
	return use(ctx, s.database.sql)
}

func (s *season) hangUp() {
	if s.database.sql != nil {
		hangUp(s.database.sql)
		s.database.sql = nil
	}
}

// hangUp ends a session that may be broken.
func hangUp(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx)
}

// ask returns the only value of a query, as soon as Postgres answers.
func ask[T any](s *season, sql string, args ...any) (value T) {
	s.Helper()
	s.query(func(ctx context.Context, conn *pgx.Conn) (err error) {
		value, err = pg.Value[T](ctx, conn, sql, args...)
		return err
	})
	return value
}

// exec runs a statement, again where Postgres gave no answer.
func (s *season) exec(sql string, args ...any) {
	s.Helper()
	s.query(func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, sql, args...)
		return err
	})
}

// jetStream asks JetStream for something until that works.
func (s *season) jetStream(what string, ask func(context.Context) error) {
	s.Helper()
	var err error
	defer func() { s.explain(err) }()
	testenv.Eventually(s.T, "JetStream to "+what, func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		err = ask(ctx)
		return err == nil
	})
}

func (s *season) stream() *jetstream.StreamInfo {
	s.Helper()
	var info *jetstream.StreamInfo
	s.jetStream("read the stream's state", func(ctx context.Context) error {
		stream, err := s.nats.js.Stream(ctx, streamName)
		if err == nil {
			info = stream.CachedInfo()
		}
		return err
	})
	return info
}

// insertMarker inserts an event whose arrival tells that all before it arrived.
func (s *season) insertMarker() (id string) {
	s.Helper()
	return s.insert(1)[0]
}

// insert inserts n events in a transaction of their own.
func (s *season) insert(n int) (ids []string) {
	s.Helper()
	s.query(func(ctx context.Context, conn *pgx.Conn) (err error) {
		ids, err = insertEvents(ctx, conn, "events", n, `{"marker": true}`)
		return err
	})
	return ids
}

// seat is a place for a relay: a process with proxies of its own.
type seat struct {
	season   *season
	postgres *testenv.Proxy
	nats     []*testenv.Proxy
	env      map[string]string
	relay    *testenv.Relay
	ended    []*testenv.Relay
}

func (s *season) newSeat() *seat {
	s.Helper()
	direct, err := url.Parse(s.database.url)
	s.must(err)
	st := &seat{season: s, postgres: testenv.NewProxy(s.T, direct.Host)}
	direct.Host = st.postgres.Addr()
	var servers []string
	for _, node := range s.nats.nodes {
		proxy := testenv.NewProxy(s.T, node.Addr())
		st.nats = append(st.nats, proxy)
		servers = append(servers, "nats://"+proxy.Addr())
	}
	at := direct.String()
	if s.seasoned { // whose role has settings that a superuser's has not
		at = testenv.AsRelay(s, at)
	}
	st.env = map[string]string{
		"OUTBOX_POSTGRES_URL":            at,
		"OUTBOX_SLOT":                    s.database.slot,
		"OUTBOX_TABLE":                   strings.Join(s.tables(), ","),
		"OUTBOX_NATS_URL":                strings.Join(servers, ","),
		"OUTBOX_STREAM":                  streamName,
		"OUTBOX_STREAM_REPLICAS":         fmt.Sprint(s.nodes),
		"OUTBOX_STREAM_DUPLICATE_WINDOW": duplicateWindow.String(),
		"OUTBOX_AFTER_PUBLISH":           s.after,
		"OUTBOX_HTTP_ADDR":               "",
	}
	if s.several {
		st.env["OUTBOX_TABLE"] += ",joined_*.events"
	}
	if s.retention == expiring {
		st.env["OUTBOX_STREAM_MAX_AGE"] = maxAge.String()
	}
	maps.Copy(st.env, s.mapping())
	maps.Copy(st.env, s.relay.settings)
	return st
}

func (st *seat) start() {
	st.season.Helper()
	if st.relay != nil {
		st.ended = append(st.ended, st.relay)
	}
	st.relay = testenv.StartProgram(st.season.T, st.season.relay.program, st.env)
}

// streaming tells, by its log, whether the relay has the slot and works.
func (st *seat) streaming() bool {
	logs := st.relay.Logs()
	began := max(strings.LastIndex(logs, "msg=streaming"), strings.LastIndex(logs, "publishing the pending rows"))
	return began >= 0 && began > strings.LastIndex(logs, "standing by") && began > strings.LastIndex(logs, "session ended; retrying")
}

// worker is the seat whose relay streams, or any where none does.
func (s *season) worker() *seat {
	for _, st := range s.seats {
		if st.streaming() {
			return st
		}
	}
	return s.seats[s.random.IntN(len(s.seats))]
}

// requireAlive fails when a relay ended by itself.
func (s *season) requireAlive() {
	s.Helper()
	for _, st := range s.seats {
		if !st.relay.Running() {
			logs := st.relay.Logs()
			s.Fatalf("a relay ended by itself (exit code %d); the end of its log:\n%s", st.relay.Wait(time.Minute), logs[max(0, len(logs)-4<<10):])
		}
	}
}
