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
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

const anySeasonName = "any stream"

// oldestNATS is the oldest nats-server that the relay accepts.
const oldestNATS = "v2.10.27"

// anySeason has two outboxes with equal ids and a direct publisher on one stream, with OUTBOX_STREAM_MODE=any. A payload is a number that
// identifies its event and rises within each aggregate. The table public.committed says what was committed.
type anySeason struct {
	*season
	outboxes  []anyOutbox
	primary   *testenv.Proxy // leads the writer to Postgres
	others    *bystanders    // nil: the season has none
	payloads  atomic.Int64   // that were given
	mayRepeat []span         // around each fault that allows repeats
	failovers []span         // a failover can lose the record of a sweep, whose rows are then swept again
	// resumptions are around each fault after which the relay that follows rows of several tables has begun a session. If a table is
	// locked then, it publishes the unrecorded rows from that table, with other ids: see docs/limits.md.
	resumptions []span
	// longLocks are those that may have let newer events overtake a table's rows: see docs/limits.md.
	longLocks []lockPeriod
	// isBackfilling is true during a fault that loses the slots. A backfill doesn't wait for a table that is locked when it begins.
	isBackfilling bool
}

// lockPeriod has the time at which a lock began, and the last payload that was given before it ended.
type lockPeriod struct {
	began       time.Time
	lastPayload int64
}

func (s *anySeason) noteLock(began time.Time, isLong bool) {
	if isLong || s.isBackfilling {
		s.longLocks = append(s.longLocks, lockPeriod{began, s.payloads.Load()})
	}
}

// wasPendingInLongLock reports whether an event was written before such a lock ended, and stored after it began.
func (s *anySeason) wasPendingInLongLock(payload int64, stored time.Time) bool {
	return slices.ContainsFunc(s.longLocks, func(l lockPeriod) bool { return payload <= l.lastPayload && stored.After(l.began) })
}

// span is the stream's sequences before and after a fault.
type span struct{ before, after uint64 }

func isInSpans(spans []span, sequence uint64) bool {
	return slices.ContainsFunc(spans, func(s span) bool { return s.before < sequence && sequence <= s.after })
}

// anyOutbox is the schema of one relay. One that follows rows has due times.
type anyOutbox struct {
	schema, follow, after string
	hasSecondTable        bool
}

// anyOutboxes has the two relays of each season.
var anyOutboxes = [][]anyOutbox{
	{{"shop", "inserts", "delete", true}, {"bank", "rows", "mark", false}},
	{{"shop", "inserts", "mark", false}, {"bank", "rows", "delete", true}},
}

func (o anyOutbox) tables() []string {
	if o.hasSecondTable {
		return []string{o.schema + ".events", o.schema + ".more"}
	}
	return []string{o.schema + ".events"}
}

func (o anyOutbox) variables() map[string]string {
	env := map[string]string{"OUTBOX_STREAM_MODE": "any", "OUTBOX_TABLE": strings.Join(o.tables(), ","), "OUTBOX_SLOT": o.schema,
		"OUTBOX_PUBLICATION": o.schema, "OUTBOX_COLUMN_ID": "id", "OUTBOX_FOLLOW": o.follow, "OUTBOX_AFTER_PUBLISH": o.after}
	if o.follow == "rows" {
		env["OUTBOX_COLUMN_DUE_AT"] = "due_at"
	}
	return env
}

// anyPartitions continues the definitions of the tables that are partitioned.
var anyPartitions = map[string]string{"bank.events": ` partition by range (id);
	create table bank.events_idle partition of bank.events for values from (minvalue) to (0);
	create table bank.events_live partition of bank.events default`}

const (
	failover         = "failover"
	lostSlot         = "failover without the slots"
	killedAndChanged = "killed, and started with another header"
)

// allowsRepeats lists the faults after which the promise does. The duplicate window outlasts a season.
var allowsRepeats = []string{lostSlot, killedAndChanged, "NATS kill -9", "NATS SIGTERM", "NATS down", "two NATS nodes killed", "a follower killed"}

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
		{name: failover, strike: func(*season) injury { return s.failOver(false) }},
		{name: lostSlot, strike: func(*season) injury { return s.failOver(true) }},
		relayFaults[0],
		{name: "stopped, and started with another header", strike: func(*season) injury { return s.changeHeader(s.seats[0].terminate) }},
		{name: killedAndChanged, strike: func(*season) injury { return s.changeHeader(s.seats[0].relay.Kill) }},
	}, others...)
}

// changeHeader ends the first relay, and starts it with a setting that gives its rows other versions.
func (s *anySeason) changeHeader(end func()) injury {
	first := s.seats[0]
	end()
	first.applyVariables(first.drawHeader())
	return injury{s.between(0, 1000), first.start}
}

// anySeasons lets one fault strike for every five of the other seasons, on the oldest nats-server and on that of the run.
func (r *run) anySeasons(t *testing.T) {
	for i, version := range []string{oldestNATS, r.nats} {
		t.Run(cmp.Or(version, "newest"), func(t *testing.T) {
			s := newAnySeason(t, testenv.NATSBinary(t, version), 3, ".", anyOutboxes[i], rand.New(rand.NewPCG(r.seed, uint64(2+i)<<32)))
			outboxes := []string{"shop.events", "bank.events"}
			s.others = newBystanders(s.season, []string{outboxes[i], outboxes[1-i]})
			s.others.tool.afterLock = s.noteLock
			if found := s.run(max(6, r.settings.faults/5), r.short); !found.clean() {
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
			mutant := testenv.MutantBinary(t, "sink/keyed/"+c.file, c.rule, c.without)
			s := newAnySeason(t, testenv.NATSBinary(t, ""), 1, mutant, anyOutboxes[0], rand.New(rand.NewPCG(1, 1)))
			if found := s.run(1, true); found[c.want].count == 0 {
				t.Errorf("the checker finds %s, want some %s", &found, c.want)
			}
		})
	}
}

func newAnySeason(t *testing.T, natsBinary string, nodes int, program string, outboxes []anyOutbox, random *rand.Rand) *anySeason {
	s := &anySeason{outboxes: outboxes,
		season: &season{T: t, random: random, plan: plan{after: "mark", nodes: nodes, retention: kept}, relay: executable{program: program}}}
	s.nats.nodes = testenv.NATSProcesses(t, natsBinary, nodes)
	s.dial()
	s.declareStream("events.*.*")
	cluster := testenv.OwnPostgres(t, nil)
	s.database = database{cluster: cluster, url: cluster.URL("postgres")}
	s.primary = testenv.NewProxy(t, addressOf(cluster))
	s.Cleanup(s.hangUp)
	s.exec(`create table committed (outbox text, aggregate_id text, payload int primary key, due_at timestamptz, may_be_skipped boolean)`)
	for _, outbox := range outboxes {
		s.exec(`create schema ` + outbox.schema)
		for _, table := range outbox.tables() {
			s.exec(`create table ` + table + ` (id bigserial primary key, aggregate_type text default 'order',
				aggregate_id text, event_type text, payload text, due_at timestamptz)` + anyPartitions[table])
		}
		st := s.newSeat()
		maps.Copy(st.env, outbox.variables())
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
		sessions := s.countSessionsOfSeveralTables()
		s.random.Shuffle(2, func(i, j int) { s.seats[i], s.seats[j] = s.seats[j], s.seats[i] }) // faults strike the first one
		s.isBackfilling = f.name == lostSlot
		if s.others == nil {
			s.strike(f)
		} else {
			s.others.accompany(func() { s.strike(f) })
		}
		s.awaitNewMarks()
		s.isBackfilling = false
		if slices.Contains(allowsRepeats, f.name) {
			s.mayRepeat = append(s.mayRepeat, span{before, s.stream().State.LastSeq})
		}
		if f.name == failover {
			s.failovers = append(s.failovers, span{before, s.stream().State.LastSeq})
		}
		if s.countSessionsOfSeveralTables() != sessions {
			s.resumptions = append(s.resumptions, span{before, s.stream().State.LastSeq})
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

// countSessionsOfSeveralTables returns the epoch of the relay that follows rows of several tables, or 0 if the season has none.
func (s *anySeason) countSessionsOfSeveralTables() int64 {
	for _, outbox := range s.outboxes {
		if outbox.follow == "rows" && outbox.hasSecondTable {
			return ask[int64](s.season, `select epoch from `+outbox.schema+`.outbox_relay_checkpoints`)
		}
	}
	return 0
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
			outbox := s.outboxes[i%2]
			_, err = conn.Exec(context.WithoutCancel(ctx), outbox.insertSQL(outbox.tables()[i/2%len(outbox.tables())]), last)
		}
		hangUp(conn)
	}
}

// insertSQL returns the statement that commits the ten payloads up to $1. With due times, one of them is scheduled, and the others
// are due at once. The relay can skip the rows of one of several tables that a migration has locked, and only the first table is migrated.
func (o anyOutbox) insertSQL(table string) string {
	hasDueTimes := o.follow == "rows"
	return fmt.Sprintf(`with inserted as (insert into %[1]s (aggregate_id, event_type, payload, due_at)
			select n %% 7, (array['even', 'odd'])[1 + n %% 2], n, case when %[2]t then now() + (n %% 10 = 0)::int * interval '2 s' end
			from generate_series($1::int - 9, $1::int) n returning aggregate_id, payload, due_at)
		insert into committed select '%[1]s', aggregate_id, payload::int, due_at, %[3]t from inserted`,
		table, hasDueTimes, hasDueTimes && o.hasSecondTable && table == o.tables()[0])
}

func (s *anySeason) listTables() (all []string) {
	for _, outbox := range s.outboxes {
		all = append(all, outbox.tables()...)
	}
	return all
}

// awaitNewMarks waits until all tables have published events that are committed from now on, and all before them.
func (s *anySeason) awaitNewMarks() {
	given := s.payloads.Load()
	s.await("new rows", func() bool {
		return ask[int](s.season, `select count(distinct outbox) from committed where payload > $1`, given) == len(s.listTables())
	})
	s.awaitMarks(s.payloads.Load())
}

func (s *anySeason) awaitMarks(upTo int64) {
	for _, table := range s.listTables() {
		waitingSince := time.Now()
		s.await("the rows of "+table+" to be marked or deleted", func() bool {
			if time.Since(waitingSince) > blockedIDPatience && s.isIDBlockedByOldNATS() {
				s.Log("a message's id is blocked: electing another leader, as the relay advises")
				stepDown(s.season)
				waitingSince = time.Now()
			}
			time.Sleep(50 * time.Millisecond) // the query reads the whole table
			return !ask[bool](s.season, `select exists (select from `+table+` where status <> 'published' and payload::int <= $1)`, upTo)
		})
	}
}

// blockedIDPatience outlasts an election, during which a message's id can be blocked on any version of NATS.
const blockedIDPatience = 20 * time.Second

// isIDBlockedByOldNATS reports whether a relay is blocked because the stream's leader, on nats-server 2.10 or 2.11, has a message's id
// but not the message. That lasts for the duplicate window, which is longer than a season. Newer servers must recover without help.
func (s *anySeason) isIDBlockedByOldNATS() bool {
	version := s.nats.nc.ConnectedServerVersion()
	if !strings.HasPrefix(version, "2.10.") && !strings.HasPrefix(version, "2.11.") {
		return false
	}
	return slices.ContainsFunc(s.outboxes, func(outbox anyOutbox) bool {
		problems := ask[[]byte](s.season, `select decode(facts::jsonb #>> '{blockage,problems}', 'base64')
			from `+outbox.schema+`.outbox_relay_checkpoints`)
		return strings.Contains(string(problems), "nats stream cluster step-down")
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
	s.promote()
	if losesSlots {
		s.exec(`select pg_drop_replication_slot(slot_name) from pg_replication_slots`)
	}
	for _, proxy := range []*testenv.Proxy{s.primary, s.seats[0].postgres, s.seats[1].postgres} {
		proxy.Redirect(addressOf(standby))
	}
	return injury{}
}

// promote repeats its statement after an error, which can come when the promotion has already begun.
func (s *anySeason) promote() {
	if !ask[bool](s.season, `select pg_is_in_recovery()`) {
		s.Fatal("the copy has not started as a standby")
	}
	s.query(func(ctx context.Context, conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, `select pg_promote() where pg_is_in_recovery()`)
		s.explain(err)
		return err
	})
}

// compareWithRows checks the stream by content, and adds to the findings. Events that a failover has lost stay in the stream.
func (s *anySeason) compareWithRows(found findings) findings {
	messages, faults := s.witness.statement()
	for _, fault := range faults {
		s.Errorf("the stream: %s", fault)
	}
	firstArrival := map[digest]message{}
	allowed := 0
	for payload := range s.payloads.Load() {
		firstArrival[digestOf(fmt.Append(nil, payload+1))] = message{}
	}
	for _, m := range messages {
		switch first, wasGiven := firstArrival[m.body]; {
		case !wasGiven:
			found.add(phantom, "message %d has a payload that no outbox had", m.sequence)
		case first.sequence == 0:
			firstArrival[m.body] = m
		case isInSpans(s.mayRepeat, m.sequence), isInSpans(s.failovers, m.sequence) && (m.isSwept() || first.isSwept()):
			allowed++
		case isInSpans(s.resumptions, m.sequence) && m.isFromTable() && !first.isFromTable():
			allowed++
		default:
			found.add(duplicate, "message %d repeats message %d", m.sequence, first.sequence)
		}
	}
	s.once(func(ctx context.Context, conn *pgx.Conn) error {
		var aggregate string
		var number int64
		var due time.Time
		var mayBeSkipped bool
		previous := map[string]message{}
		rows, _ := conn.Query(ctx, `select outbox || ' ' || aggregate_id, payload, coalesce(due_at, 'epoch'), may_be_skipped from committed order by payload`)
		read, err := pgx.ForEachRow(rows, []any{&aggregate, &number, &due, &mayBeSkipped}, func() error {
			payload := fmt.Sprint(number)
			arrival := firstArrival[digestOf([]byte(payload))]
			isScheduled := due.Unix() > 0 && number%10 == 0
			wasSkipped := mayBeSkipped && arrival.isFromTable() && s.wasPendingInLongLock(number, arrival.stored)
			if wasSkipped {
				// Newer events can overtake these rows. Those of a backfill must still be in order among themselves.
				aggregate += " (backfilled)"
			}
			switch {
			case arrival.sequence == 0:
				found.add(lost, "event %s of %s", payload, aggregate)
			case arrival.stored.Add(dueMargin).Before(due):
				found.add(notDue, "event %s of %s was stored at %s, and is due at %s", payload, aggregate, clock(arrival.stored), clock(due))
			case isScheduled, wasSkipped && arrival.isSwept():
			case arrival.sequence < previous[aggregate].sequence:
				found.add(disorder, "event %s of %s is message %d at %s, and an earlier one is message %d at %s", payload, aggregate,
					arrival.sequence, arrival.position, previous[aggregate].sequence, previous[aggregate].position)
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

func (m message) isSwept() bool {
	_, isSwept := sweep.RowID(m.id)
	return isSwept
}

// isFromTable reports whether a sweep or a backfill has published the message.
func (m message) isFromTable() bool {
	commit, _, hasPosition := parsePosition(m.position)
	return m.isSwept() || hasPosition && commit == 0
}
