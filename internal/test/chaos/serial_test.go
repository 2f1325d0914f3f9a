package chaos

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

const serialSeasonName = "ids that recur"

// serialSeason has an application's outbox whose ids come from a sequence, on a stream without an owner. A restore
// takes the oracle's slot back, too, so here a ledger says what was committed, and a payload identifies its event.
type serialSeason struct {
	*season
	payloads int // that were given
	env      map[string]string
	process  *testenv.Relay
}

// serialFaults let ids recur. The first one strikes first, so that a short run has it.
var serialFaults = []struct {
	name   string
	strike func(*serialSeason)
}{
	{"snapshot restored", func(s *serialSeason) { s.restoreSnapshot(false) }},
	{"snapshot restored without the slot", func(s *serialSeason) { s.restoreSnapshot(true) }},
	{"ids begin again", (*serialSeason).restartIDs},
	{"second outbox", (*serialSeason).startSecondOutbox},
}

// serialSeason lets one of serialFaults strike for every 15 faults of the other seasons.
func (r *run) serialSeason(t *testing.T) {
	s := &serialSeason{season: &season{T: t, random: rand.New(rand.NewPCG(r.seed, 1<<32))}}
	s.nats.nodes = testenv.NATSProcesses(t, r.natsBinary, 1)
	s.dial()
	s.jetStream("create the stream", func(ctx context.Context) error {
		_, err := s.nats.js.CreateStream(ctx, jetstream.StreamConfig{Name: streamName, Subjects: []string{"events.>"}, Duplicates: duplicateWindow})
		return err
	})
	s.env = map[string]string{"OUTBOX_NATS_URL": s.nats.nodes[0].URL(), "OUTBOX_TABLE": "events", "OUTBOX_COLUMN_ID": "id", "OUTBOX_HTTP_ADDR": ""}
	s.Cleanup(s.hangUp)
	s.useCluster(testenv.OwnPostgres(t, nil))
	s.createOutbox(s.env)
	s.exec(`create table ledger (id bigint, payload text)`)
	s.witness = newWitness(s.nats.js, false)
	var watching sync.WaitGroup
	watching.Go(func() { s.witness.run(t.Context()) })
	s.Cleanup(watching.Wait)

	s.process = testenv.StartRelay(t, s.env)
	s.process.WaitLog("msg=streaming")
	struck := map[string]int{}
	for i := range max(2, r.settings.faults/15) {
		s.commit()
		s.awaitOutcomes()
		f := serialFaults[min(i, 1)*s.random.IntN(len(serialFaults))]
		f.strike(s)
		struck[f.name]++
	}
	s.awaitOutcomes()
	s.awaitWitness()
	found := s.compareWithLedger()
	t.Logf("%d events, faults %v: %s", s.payloads, struck, &found)
	if !found.clean() {
		t.Fatalf("the promise is broken:\n%s", found.details())
	}
}

func (s *serialSeason) useCluster(cluster *pgserver.Cluster) {
	s.hangUp()
	s.database = database{cluster: cluster, url: cluster.URL("postgres")}
	s.env["OUTBOX_POSTGRES_URL"] = s.database.url
}

// createOutbox creates and migrates the table that env names.
func (s *serialSeason) createOutbox(env map[string]string) {
	s.exec(`create table if not exists ` + env["OUTBOX_TABLE"] + ` (id bigserial primary key, aggregate_type text default 'order', event_type text default 'paid', payload text)`)
	if code := testenv.StartRelay(s, env, "migrate").Wait(recovery); code != 0 {
		s.Fatalf("migrate: exit code %d", code)
	}
}

// commit commits some transactions of events.
func (s *serialSeason) commit() {
	for range 1 + s.random.IntN(20) {
		first := s.payloads + 1
		s.payloads += 1 + s.random.IntN(50)
		s.exec(`with inserted as (insert into events (payload) select generate_series($1::int, $2::int) returning id, payload)
			insert into ledger select * from inserted`, first, s.payloads)
	}
}

func (s *serialSeason) awaitOutcomes() {
	s.await("an outcome for every row", func() bool {
		if !s.process.Running() {
			s.Fatal("the relay ended by itself")
		}
		return !ask[bool](s.season, `select exists (select from events where status = 'pending')`)
	})
}

// restoreSnapshot takes a snapshot while events are under way, publishes more, and goes back to the snapshot.
func (s *serialSeason) restoreSnapshot(losesSlot bool) {
	s.commit()
	s.stopPostgres(pgserver.Immediate)
	snapshot := testenv.CopyPostgres(s, s.database.cluster, "", nil)
	s.startPostgres()
	s.commit()
	s.awaitOutcomes()
	s.process.Kill()
	s.stopPostgres(pgserver.Immediate)
	s.useCluster(snapshot)
	s.startPostgres()
	if losesSlot {
		s.exec(`select pg_drop_replication_slot(slot_name) from pg_replication_slots`)
	}
	s.commit()
	s.process = testenv.StartRelay(s, s.env)
}

// restartIDs empties the table as a cleaning job does, and kills the relay among the events that follow.
func (s *serialSeason) restartIDs() {
	s.exec(`truncate events restart identity`)
	time.Sleep(10 * duplicateWindow) // JetStream forgets ids by its clock
	s.commit()
	s.process.Kill()
	s.process = testenv.StartRelay(s, s.env)
}

// startSecondOutbox starts the relay of another table with the same ids. It must stop, and leave its rows pending.
func (s *serialSeason) startSecondOutbox() {
	env := maps.Clone(s.env)
	env["OUTBOX_TABLE"] = "second.events"
	env["OUTBOX_SLOT"] = "second"
	env["OUTBOX_PUBLICATION"] = "second"
	s.exec(`create schema if not exists second`)
	s.createOutbox(env)
	s.exec(`insert into second.events (payload) select 'second' from generate_series(1, 100)`)
	second := testenv.StartRelay(s, env)
	s.commit()
	second.WaitLog("another outbox publishes")
	if second.Wait(recovery) != 1 || ask[bool](s.season, `select exists (select from second.events where status <> 'pending')`) {
		s.Fatal("the second outbox didn't stop before it marked a row")
	}
}

// compareWithLedger checks the stream by content. Events that a restore has taken out of the ledger stay in the stream.
func (s *serialSeason) compareWithLedger() (found findings) {
	messages, faults := s.witness.statement()
	for _, fault := range faults {
		s.Errorf("the stream: %s", fault)
	}
	ids := make(map[digest]string, s.payloads)
	for payload := range s.payloads {
		ids[digestOf(fmt.Append(nil, payload+1))] = ""
	}
	for _, m := range messages {
		switch id, given := ids[m.body]; {
		case !given:
			found.add(phantom, "message %d has a payload that this outbox never had", m.sequence)
		case id != "":
			found.add(duplicate, "message %d repeats event %s", m.sequence, id)
		}
		ids[m.body] = m.id
	}
	s.once(func(ctx context.Context, conn *pgx.Conn) error {
		var id, payload string
		rows, _ := conn.Query(ctx, `select id::text, payload from ledger`)
		_, err := pgx.ForEachRow(rows, []any{&id, &payload}, func() error {
			if ids[digestOf([]byte(payload))] != id {
				found.add(lost, "event %s with payload %s", id, payload)
			}
			return nil
		})
		return err
	})
	return found
}
