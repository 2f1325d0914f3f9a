package chaos

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

const anySeasonName = "any stream"

// oldestNATS is the oldest nats-server that the relay accepts.
const oldestNATS = "v2.10.27"

// anySeason has two outboxes with equal ids and a direct publisher on one stream, with OUTBOX_STREAM_MODE=any. A payload is a number that
// identifies its event and rises within each aggregate. The rows at the end say what was committed.
type anySeason struct {
	*season
	primary   *testenv.Proxy // leads the writer to Postgres
	others    *bystanders    // nil: the season has none
	payloads  atomic.Int64   // that were given
	mayRepeat [][2]uint64    // the stream's sequences before and after each fault that allows repeats
}

var anySchemas = []string{"shop", "bank"}

// anyPartitions continues the definitions of the tables that are partitioned.
var anyPartitions = map[string]string{"bank": ` partition by range (id);
	create table bank.events_idle partition of bank.events for values from (minvalue) to (0);
	create table bank.events_live partition of bank.events default`}

const lostSlot = "failover without the slots"

// allowsRepeats lists the faults after which the promise does. The duplicate window outlasts a season.
var allowsRepeats = []string{lostSlot, "NATS kill -9", "NATS SIGTERM", "NATS down", "two NATS nodes killed", "a follower killed"}

// listFaults has the faults of this mode first, so that a short run has them.
func (s *anySeason) listFaults(short bool) []fault {
	others := slices.DeleteFunc(slices.Concat(relayFaults, postgresFaults, brokerFaults, linkFaults()), func(f fault) bool {
		return f.prepare != nil || short && f.slow || f.fits != nil && !f.fits(s.plan)
	})
	s.random.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	return append([]fault{
		{name: "stream declared without a subject", strike: func(*season) injury {
			s.declareStream("events.*.even")
			return injury{s.between(1000, 2000), func() { s.declareStream("events.*.*") }}
		}},
		{name: "failover", strike: func(*season) injury { return s.failOver(false) }},
		{name: lostSlot, strike: func(*season) injury { return s.failOver(true) }},
		relayFaults[0],
	}, others...)
}

// anySeasons lets one fault strike for every five of the other seasons, on the oldest nats-server and on that of the run.
func (r *run) anySeasons(t *testing.T) {
	for i, version := range []string{oldestNATS, r.nats} {
		t.Run(cmp.Or(version, "newest"), func(t *testing.T) {
			s := newAnySeason(t, testenv.NATSBinary(t, version), 3, ".", rand.New(rand.NewPCG(r.seed, uint64(2+i)<<32)))
			outboxes := []string{"shop.events", "bank.events"}
			s.others = newBystanders(s.season, []string{outboxes[i], outboxes[1-i]})
			if found := s.run(max(5, r.settings.faults/5), r.short); !found.clean() {
				t.Fatalf("the promise is broken:\n%s", found.details())
			}
		})
	}
}

func TestAnySeasonNeedsItsRules(t *testing.T) {
	testenv.Full(t)
	for name, c := range map[string]struct {
		file, rule, without string
		want                kind
	}{
		"ids":   {"id.go", "id := ID(m.hasher.Sum())", "m.hasher.Sum(); m.hasher.Add(e.ID); id := ID(m.hasher.Sum())", lost},
		"order": {"window.go", "previous != nil {", "false {", disorder},
	} {
		t.Run(name, func(t *testing.T) {
			mutant := testenv.MutantBinary(t, "sink/internal/keyed/"+c.file, c.rule, c.without)
			s := newAnySeason(t, testenv.NATSBinary(t, ""), 1, mutant, rand.New(rand.NewPCG(1, 1)))
			if found := s.run(1, true); found[c.want].count == 0 {
				t.Errorf("the checker finds %s, want some %s", &found, c.want)
			}
		})
	}
}

func newAnySeason(t *testing.T, natsBinary string, nodes int, program string, random *rand.Rand) *anySeason {
	s := &anySeason{season: &season{T: t, random: random, plan: plan{after: "mark", nodes: nodes, retention: kept}, relay: executable{program: program}}}
	s.nats.nodes = testenv.NATSProcesses(t, natsBinary, nodes)
	s.dial()
	s.declareStream("events.*.*")
	cluster := testenv.OwnPostgres(t, nil)
	s.database = database{cluster: cluster, url: cluster.URL("postgres")}
	s.primary = testenv.NewProxy(t, addressOf(cluster))
	s.Cleanup(s.hangUp)
	for i, schema := range anySchemas {
		s.exec(`create schema ` + schema + `; create table ` + schema + `.events (id bigserial primary key, aggregate_type text default 'order',
			aggregate_id text, event_type text, payload text)` + anyPartitions[schema])
		st := s.newSeat()
		maps.Copy(st.env, map[string]string{"OUTBOX_STREAM_MODE": "any", "OUTBOX_TABLE": schema + ".events", "OUTBOX_SLOT": schema, "OUTBOX_PUBLICATION": schema,
			"OUTBOX_COLUMN_ID": "id", "OUTBOX_FOLLOW": []string{"inserts", "rows"}[i]})
		if code := testenv.StartProgram(s, program, st.env, "migrate").Wait(recovery); code != 0 {
			s.Fatalf("migrate: exit code %d", code)
		}
		st.start()
		st.relay.WaitLog("msg=streaming")
		s.seats = append(s.seats, st)
	}
	s.witness = newWitness(s.nats.js, false)
	var watching sync.WaitGroup
	watching.Go(func() { s.witness.run(t.Context()) })
	s.Cleanup(watching.Wait)
	return s
}

func addressOf(cluster *pgserver.Cluster) string { return fmt.Sprint("127.0.0.1:", cluster.Port()) }

func (s *anySeason) declareStream(subject string) {
	s.jetStream("declare the stream", func(ctx context.Context) error {
		_, err := s.nats.js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: streamName, Subjects: []string{subject, besides},
			Replicas: s.nodes, Duplicates: time.Hour})
		return err
	})
}

// run lets so many faults strike under load, and judges the stream.
func (s *anySeason) run(faults int, short bool) findings {
	writing, cancel := context.WithCancel(s.Context())
	var load sync.WaitGroup
	url := strings.Replace(s.database.url, addressOf(s.database.cluster), s.primary.Addr(), 1)
	load.Go(func() { s.writeEvents(writing, url) })
	stop := func() {
		cancel()
		load.Wait()
	}
	defer stop()
	kinds := s.listFaults(short)
	for i := range faults {
		f := kinds[i%len(kinds)]
		began := time.Now()
		before := s.stream().State.LastSeq
		s.random.Shuffle(2, func(i, j int) { s.seats[i], s.seats[j] = s.seats[j], s.seats[i] }) // faults strike the first one
		if s.others == nil {
			s.strike(f)
		} else {
			s.others.accompany(func() { s.strike(f) })
		}
		s.awaitNewMarks()
		if slices.Contains(allowsRepeats, f.name) {
			s.mayRepeat = append(s.mayRepeat, [2]uint64{before, s.stream().State.LastSeq})
		}
		s.Logf("%s after %s", f.name, time.Since(began).Round(time.Millisecond))
	}
	var found findings
	if s.others != nil {
		found = s.others.judge()
	}
	stop()
	s.awaitMarks(s.payloads.Load())
	s.awaitWitness()
	return s.compareWithRows(found)
}

// writeEvents commits about 400 events per second, of 7 aggregates in each outbox. It also publishes directly, with ids that rows have too.
func (s *anySeason) writeEvents(ctx context.Context, url string) {
	for wait.For(ctx, 100*time.Millisecond) == nil {
		conn, err := pgx.Connect(ctx, url)
		if err != nil {
			continue
		}
		for i := 0; err == nil && wait.For(ctx, 25*time.Millisecond) == nil; i++ {
			last := s.payloads.Add(10)
			_ = s.nats.nc.PublishMsg(&nats.Msg{Subject: besides, Header: nats.Header{"Nats-Msg-Id": {fmt.Sprint(last)}}}) // NATS may be down
			_, err = conn.Exec(context.WithoutCancel(ctx), `insert into `+anySchemas[i%2]+`.events (aggregate_id, event_type, payload)
				select n % 7, (array['even', 'odd'])[1 + n % 2], n from generate_series($1::int - 9, $1::int) n`, last)
		}
		hangUp(conn)
	}
}

const anyRows = `(select tableoid, aggregate_id, payload, status from shop.events
	union all select tableoid, aggregate_id, payload, status from bank.events) as e`

// awaitNewMarks waits until both outboxes have published events that are committed from now on, and all before them.
func (s *anySeason) awaitNewMarks() {
	given := s.payloads.Load()
	s.await("new rows", func() bool {
		return ask[bool](s.season, `select count(distinct tableoid) = 2 from `+anyRows+` where payload::int > $1`, given)
	})
	s.awaitMarks(s.payloads.Load())
}

func (s *anySeason) awaitMarks(upTo int64) {
	s.await("the rows to be marked", func() bool {
		time.Sleep(100 * time.Millisecond) // the query reads both tables
		return !ask[bool](s.season, `select exists (select from `+anyRows+` where status <> 'published' and payload::int <= $1)`, upTo)
	})
}

// failOver promotes a standby that lacks the last transactions, so ids and LSNs are given again.
func (s *anySeason) failOver(losesSlots bool) injury {
	s.stopPostgres(pgserver.Immediate)
	standby := testenv.CopyPostgres(s, s.database.cluster, "standby.signal", nil)
	s.startPostgres()
	s.awaitNewMarks()
	s.stopPostgres(pgserver.Immediate)
	s.hangUp()
	s.database = database{cluster: standby, url: standby.URL("postgres")}
	s.startPostgres()
	s.exec(`select pg_promote()`)
	if losesSlots {
		s.exec(`select pg_drop_replication_slot(slot_name) from pg_replication_slots`)
	}
	for _, proxy := range []*testenv.Proxy{s.primary, s.seats[0].postgres, s.seats[1].postgres} {
		proxy.Redirect(addressOf(standby))
	}
	return injury{}
}

// compareWithRows checks the stream by content, and adds to the findings. Events that a failover has lost stay in the stream.
func (s *anySeason) compareWithRows(found findings) findings {
	messages, faults := s.witness.statement()
	for _, fault := range faults {
		s.Errorf("the stream: %s", fault)
	}
	firstArrival := map[digest]uint64{}
	allowed := 0
	for payload := range s.payloads.Load() {
		firstArrival[digestOf(fmt.Append(nil, payload+1))] = 0
	}
	for _, m := range messages {
		switch first, wasGiven := firstArrival[m.body]; {
		case !wasGiven:
			found.add(phantom, "message %d has a payload that no outbox had", m.sequence)
		case first == 0:
			firstArrival[m.body] = m.sequence
		case slices.ContainsFunc(s.mayRepeat, func(span [2]uint64) bool { return span[0] < m.sequence && m.sequence <= span[1] }):
			allowed++
		default:
			found.add(duplicate, "message %d repeats message %d", m.sequence, first)
		}
	}
	s.once(func(ctx context.Context, conn *pgx.Conn) error {
		var aggregate, payload string
		previous := map[string]uint64{}
		rows, _ := conn.Query(ctx, `select tableoid::regclass || ' ' || aggregate_id, payload from `+anyRows+` order by payload::int`)
		read, err := pgx.ForEachRow(rows, []any{&aggregate, &payload}, func() error {
			switch arrival := firstArrival[digestOf([]byte(payload))]; {
			case arrival == 0:
				found.add(lost, "event %s of %s", payload, aggregate)
			case arrival < previous[aggregate]:
				found.add(disorder, "event %s of %s is message %d, and an earlier one is message %d", payload, aggregate, arrival, previous[aggregate])
			default:
				previous[aggregate] = arrival
			}
			return nil
		})
		s.Logf("%d events, %d repeats that the promise allows: %s", read.RowsAffected(), allowed, &found)
		return err
	})
	return found
}
