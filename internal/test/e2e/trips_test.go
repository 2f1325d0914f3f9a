package e2e

// The tests in this file count round trips, commits and requests, since these decide the relay's speed at a distance.

import (
	"bytes"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// counted is an outbox of several tables, whose relay reaches both servers through proxies.
type counted struct {
	guest
	tables   int
	events   uint64
	natsLink *testenv.Proxy
	// walGate holds up the walsender's messages while it is locked.
	walGate sync.RWMutex
	// trips counts the round trips of the connections that read and mark rows, and sweepTrips those of the sweeper.
	trips, sweepTrips atomic.Int64
}

const (
	plainBoxes = `create table box%[1]d (id bigserial primary key, customer text default 'c', thing int, payload text default '',
		made timestamptz default now(), due timestamptz, sent timestamptz); create index on box%[1]d (due, id) where sent is null;`
	partitionedBoxes = `create table box%[1]d (id bigserial, customer text default 'c', thing int, payload text default '',
		made timestamptz default now(), due timestamptz, sent timestamptz, primary key (id, made)) partition by range (made);
		create table part%[1]d partition of box%[1]d default; create index on box%[1]d (due, id) where sent is null;`
)

func setupCounted(t *testing.T, create string, tables int, variables ...string) *counted {
	t.Helper()
	var sql strings.Builder
	for i := range tables {
		fmt.Fprintf(&sql, create, i)
	}
	usual := []string{"TABLE=box0,box*", timedMarker, "COLUMN_ID=id", "COLUMN_CREATED_AT=made", "COLUMN_AGGREGATE_ID=thing", "SUBJECT=events.{customer}"}
	c := &counted{guest: setupGuest(t, sql.String(), append(usual, variables...)...), tables: tables}
	if c.env["OUTBOX_STREAM_MODE"] == "any" {
		c.declareStream(jetstream.StreamConfig{})
	}
	c.migrate()
	c.natsLink = testenv.NewProxy(c, strings.TrimPrefix(c.nats.URL(), "nats://"))
	c.env = c.with("NATS_URL=nats://"+c.natsLink.Addr(), "POSTGRES_URL="+testenv.WireProxy(c, c.env["OUTBOX_POSTGRES_URL"], c.countTrips))
	return c
}

func (c *counted) countTrips(link *testenv.WireLink) {
	counters := map[string]*atomic.Int64{"outbox-relay commits": &c.trips, "outbox-relay recorder": &c.trips, "outbox-relay sweep": &c.sweepTrips}
	counter := counters[link.Parameters["application_name"]]
	link.ToClient = func(m testenv.WireMessage) []testenv.WireMessage {
		const readyForQuery, copyData = 'Z', 'd'
		switch {
		case m.Kind == readyForQuery && counter != nil:
			counter.Add(1)
		case m.Kind == copyData:
			c.walGate.RLock()
			defer c.walGate.RUnlock()
		}
		return []testenv.WireMessage{m}
	}
}

// insertSpread commits events that take turns in the tables. Each table has ten subjects and aggregates.
func (c *counted) insertSpread(transactions, eventsEach int) {
	c.events += uint64(transactions * eventsEach)
	c.exec(fmt.Sprintf(`do $$ begin for i in 1..%d loop
		execute format('insert into box%%s (customer, thing) values ($1, $1)', i %% %[2]d) using i %% (10 * %[2]d);
		if i %% %d = 0 then commit; end if; end loop; end $$`, transactions*eventsEach, c.tables, eventsEach))
}

// selectAll returns a FROM item with the rows of all tables.
func (c *counted) selectAll() string {
	var tables []string
	for i := range c.tables {
		tables = append(tables, fmt.Sprintf("select xmin::text as writer, * from box%d", i))
	}
	return "(" + strings.Join(tables, " union all ") + ") as boxes"
}

// effort is how often the relay has waited for a server.
type effort struct{ trips, commits, requests int }

func (c *counted) readEffort() effort {
	return effort{int(c.trips.Load()), c.count("select count(distinct writer) from " + c.selectAll()), int(c.countAPIRequests())}
}

// measureLeast returns the least effort of three runs. So periodic work that happens to fall into one run doesn't count.
func (c *counted) measureLeast(write func()) effort {
	least := effort{math.MaxInt, math.MaxInt, math.MaxInt}
	for range 3 {
		before := c.readEffort()
		write()
		c.awaitRows(0, c.selectAll()+" where sent is null")
		after := c.readEffort()
		least.trips = min(least.trips, after.trips-before.trips)
		least.commits = min(least.commits, after.commits-before.commits)
		least.requests = min(least.requests, after.requests-before.requests)
	}
	return least
}

func (c *counted) measureFlows() map[string]effort {
	defer requireLeaves(c, c.streaming())
	efforts := map[string]effort{}
	efforts["steady flow"] = c.measureLeast(func() { c.insertSpread(1, 50) })
	efforts["a backlog"] = c.measureLeast(func() {
		c.walGate.Lock()
		defer c.walGate.Unlock()
		c.insertSpread(10, 50)
	})
	efforts["a reconnect to NATS"] = c.measureLeast(func() {
		c.natsLink.StallDirection(testenv.Both, true)
		defer c.natsLink.StallDirection(testenv.Both, false)
		c.insertSpread(1, 500)
		c.natsLink.Cut()
	})
	if got := c.last(); got != c.events {
		c.Errorf("%d messages for %d events", got, c.events)
	}
	return efforts
}

func TestEffortDoesNotGrowWithTablesSubjectsOrAggregates(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, c := range map[string]struct{ create, variables string }{
		"inserts":            {plainBoxes, "FOLLOW=inserts"},
		"rows in partitions": {partitionedBoxes, "FOLLOW=rows"},
		"rows, any":          {plainBoxes, "FOLLOW=rows STREAM_MODE=any"},
	} {
		t.Run(name, func(t *testing.T) {
			few := setupCounted(t, c.create, 5, strings.Fields(c.variables)...).measureFlows()
			many := setupCounted(t, c.create, 50, strings.Fields(c.variables)...).measureFlows()
			for flow, got := range many {
				// The relay's batches depend on timing. One more wait for each table would add 45.
				hasGrown := func(few, many int) bool { return many > 2*few+20 }
				was := few[flow]
				t.Logf("%s: %+v, and %+v with ten times as many", flow, was, got)
				if hasGrown(was.trips, got.trips) || hasGrown(was.commits, got.commits) || hasGrown(was.requests, got.requests) {
					t.Errorf("the effort for %s has grown", flow)
				}
			}
		})
	}
}

func TestStartLooksUpManySubjectsAtOnce(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	// A mapped subject needs another lookup after its first ack. These are made in rounds, whose number depends on timing.
	for prefix, limit := range map[string]uint64{"events": 100, "mapped": 1000} {
		t.Run(prefix, func(t *testing.T) {
			c := setupCounted(t, plainBoxes, 1, "STREAM_MODE=any", "SUBJECT="+prefix+".{customer}.placed")
			c.must(c.nats.Server().GlobalAccount().AddMapping("mapped.>", "events.>"))
			requireLeaves(c, c.streaming())
			c.exec(`insert into box0 (customer, thing) select i, i from generate_series(1, 5000) i`)
			c.natsLink.Delay(20 * time.Millisecond)
			before := c.countAPIRequests()
			c.streaming()
			c.awaitRows(0, "box0 where sent is null")
			requests := c.countAPIRequests() - before
			t.Logf("%d requests", requests)
			if requests > limit || c.last() != 5000 {
				t.Errorf("%d requests for %d messages with 5000 subjects", requests, c.last())
			}
		})
	}
}

func TestTablesAreSweptTogether(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	c := setupCounted(t, plainBoxes, 50, "FOLLOW=rows", "COLUMN_DUE_AT=due")
	// The proxy counts the searches by the name of the slot, which is their argument.
	var searches, trips atomic.Int64
	c.streaming("POSTGRES_URL=" + testenv.WireProxy(c, c.env["OUTBOX_POSTGRES_URL"], func(link *testenv.WireLink) {
		link.ToServer = func(m testenv.WireMessage) []testenv.WireMessage {
			const bind = 'B'
			if isFor("outbox-relay sweep")(link, m) && m.Kind == bind && bytes.Contains(m.Body, []byte(c.slot())) && searches.Add(1) == 4*50 {
				trips.Store(c.sweepTrips.Load())
			}
			return []testenv.WireMessage{m}
		}
	}))
	testenv.Eventually(t, "four sweeps", func() bool { return trips.Load() > 0 })
	if trips.Load() > 30 {
		t.Errorf("connecting, planning and four sweeps of 50 tables took %d round trips", trips.Load())
	}
}

func TestOneOfManyTablesCanFillASweep(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	c := setupCounted(t, plainBoxes, 50, "FOLLOW=rows", "COLUMN_DUE_AT=due")
	r := c.streaming()
	c.exec(`insert into box7 (due) select 'infinity' from generate_series(1, 2000); update box7 set due = now()`)
	c.awaitMessages(r, 2000)
	runs := map[string]bool{}
	for _, m := range c.messages() {
		_, run, _ := strings.Cut(m.Header.Get("Nats-Msg-Id"), ":sweep-")
		runs[run] = true
	}
	if len(runs) != 1 || runs[""] {
		t.Errorf("the rows were published by the sweeps %v, want one", runs)
	}
}

func TestTableFailsAloneInABatch(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "with prepared statements")
	t.Parallel()
	for name, events := range map[string]int{"before its first event": 0, "with prepared statements": 5} {
		t.Run(name, func(t *testing.T) {
			c := setupCounted(t, plainBoxes, 5, "FOLLOW=rows")
			r := c.streaming()
			c.insertSpread(events, 1)
			c.awaitRows(0, c.selectAll()+" where sent is null")
			c.walGate.Lock()
			c.insertSpread(1, 10)
			unlock := c.holdOpen(`lock table box2`)
			c.walGate.Unlock()
			c.awaitMessages(r, events+8)
			c.awaitRows(0, "box4 where sent is null")
			c.exec(`update box4 set sent = null where id = 1`)
			c.awaitMessages(r, events+9)
			unlock("")
			c.awaitRows(0, c.selectAll()+" where sent is null")
			if got := int(c.last()); got != events+11 {
				t.Errorf("%d messages, want %d", got, events+11)
			}
			for line := range strings.Lines(r.Logs()) {
				if strings.Contains(line, "the rows of a table can't be read") && !strings.Contains(line, "box2") {
					t.Errorf("another table is blamed: %s", line)
				}
			}
		})
	}
}

// The inserts are small, so only reading the rows shows that they don't fit into memory together.
func TestGrownRowsOfSeveralTablesKeepTheirOrder(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	c := setupCounted(t, plainBoxes, 5, "FOLLOW=rows")
	requireLeaves(c, c.streaming())
	c.insertSpread(1, 45)
	for i := range c.tables {
		c.exec(fmt.Sprintf(`update box%d set payload = repeat('x', 900000)`, i))
	}
	c.awaitMessages(c.streaming(), 45)
	for sequence := uint64(1); sequence <= 45; sequence++ {
		m, err := c.stream().GetMsg(t.Context(), sequence)
		c.must(err)
		if m.Subject != fmt.Sprint("events.", sequence) || len(m.Data) != 900000 {
			t.Errorf("message %d has the subject %s and %d bytes", sequence, m.Subject, len(m.Data))
		}
	}
}
