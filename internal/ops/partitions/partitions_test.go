package partitions

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func TestFindMissingPartition(t *testing.T) {
	// The times are days from now.
	type days [][2]float64
	for name, c := range map[string]struct {
		spans        days
		lacksDefault bool
		want         string
	}{
		"no partition at all":                 {want: "now"},
		"the last has ended":                  {spans: days{{-40, -10}}, want: "now"},
		"the last month ends in 6 days":       {spans: days{{-24, 6}}, want: "in 6"},
		"the last month ends in 8 days":       {spans: days{{-22, 8}}},
		"another month follows":               {spans: days{{-29, 1}, {1, 31}}},
		"the next month was left out":         {spans: days{{-29, 1}, {31, 61}}, want: "in 1"},
		"today is the last day":               {spans: days{{-0.5, 0.5}}, want: "in 0.5"},
		"tomorrow is the last day":            {spans: days{{-0.9, 0.1}, {0.1, 1.1}}},
		"an earlier month was left out":       {spans: days{{-80, -50}, {-20, 10}}},
		"too late for this month, not next":   {spans: days{{-29, -1}, {30, 60}}},
		"the same without a default":          {spans: days{{-29, -1}, {30, 60}}, lacksDefault: true, want: "now"},
		"only a partition in the far future":  {spans: days{{300, 330}}, want: "now"},
		"too late for today, but also a week": {spans: days{{-2, -1}, {7, 8}}, want: "now"},
	} {
		l := layout{now: time.Now(), defaultPartition: "events_default"}
		if c.lacksDefault {
			l.defaultPartition = ""
		}
		after := func(days float64) time.Time { return l.now.Add(time.Duration(days * float64(day))) }
		for _, s := range c.spans {
			l.spans = append(l.spans, span{after(s[0]), after(s[1])})
		}
		got := ""
		switch from, isMissing := l.findMissingPartition(); {
		case isMissing && from.After(l.now):
			got = fmt.Sprint("in ", from.Sub(l.now).Hours()/24)
		case isMissing:
			got = "now"
		}
		if got != c.want {
			t.Errorf("%s: a partition is missing %q, want %q", name, got, c.want)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// createTable creates the table events, which is partitioned as given, and returns a connection to its database.
func createTable(t *testing.T, keyType, partitioning string) (*pgx.Conn, outbox.Table) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), testenv.InhabitedDatabase(t, testenv.Postgres(t)))
	must(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	must(t, postgres.Each(t.Context(), conn, `set timezone = 'Asia/Kolkata'; set datestyle = 'ISO'; set lock_timeout = '1s'`,
		`create table events (id text, status text, published_at timestamptz, created_at `+keyType+`, primary key (id, created_at))
			partition by `+partitioning))
	table := outbox.Table{Schema: "public", Name: "events"}
	table.Layout.Partitioned = true
	table.Layout.OID, err = postgres.Value[uint32](t.Context(), conn, `select 'events'::regclass::oid`)
	must(t, err)
	return conn, table
}

func TestOnlyExpiredRowsOfTheDefaultPartitionCount(t *testing.T) {
	for _, keyType := range []string{"timestamptz", "timestamp", "date"} {
		conn, table := createTable(t, keyType, `range (created_at);
			create table early partition of events for values from (minvalue) to ('2020-01-01');
			create table late partition of events for values from ('2020-01-02') to ('infinity');
			create table "the rest" partition of events default;
			insert into events values ('1', 'published', '2020-01-01', '2019-12-31 23:59'), ('2', 'published', '2020-01-01', '2020-01-02'),
				('3', 'pending', '2020-01-01', '2020-01-01'), ('4', 'failed', null, '2020-01-01'), ('5', 'published', now() - interval '1 h', '2020-01-01')`)
		must(t, CheckSupply(t.Context(), conn, table))
		must(t, CheckDefault(t.Context(), conn, table, day))
		err := CheckDefault(t.Context(), conn, table, time.Minute)
		if err == nil {
			t.Fatalf("%s: the expired row isn't reported", keyType)
		}
		must(t, postgres.Each(t.Context(), conn, fault.Of(err).SQL))
		left, err := postgres.Value[string](t.Context(), conn, `select string_agg(id, '' order by id) from events`)
		if left != "1234" {
			t.Errorf("%s: the remedy leaves the rows %s: %v", keyType, left, err)
		}
	}
}

func TestOtherPartitioningIsNotJudged(t *testing.T) {
	conn, table := createTable(t, "timestamptz", `range (id);
		create table letters partition of events for values from ('a') to ('z');
		create table rest partition of events default;
		insert into events values ('1', 'published', '2020-01-01', '2020-01-01')`)
	must(t, CheckSupply(t.Context(), conn, table))
	must(t, CheckDefault(t.Context(), conn, table, day))
}

func TestLockedPartitionHoldsUpNoCheck(t *testing.T) {
	conn, table := createTable(t, "timestamptz", `range (created_at);
		create table old partition of events for values from ('2020-01-06 00:00Z') to ('2020-01-13 00:00Z');
		create table rest partition of events default`)
	other, err := pgx.ConnectConfig(t.Context(), conn.Config())
	must(t, err)
	defer func() { _ = other.Close(context.Background()) }()
	must(t, postgres.Each(t.Context(), other, `begin`, `lock table old`))
	must(t, CheckDefault(t.Context(), conn, table, day))
	if err := CheckSupply(t.Context(), conn, table); err == nil || !strings.Contains(err.Error(), "'week', 4)") {
		t.Errorf("the check returns %v, want a remedy with weekly partitions", err)
	}
}

// The function's partitions begin at midnight UTC. After partitions with other bounds, they would leave a gap.
func TestRemedyContinuesThePartitions(t *testing.T) {
	conn, table := createTable(t, "timestamptz", `range (created_at)`)
	for bounds, want := range map[string]string{
		"('2020-01-01 00:00Z') to ('2020-01-02 00:00Z')":   "'day', 14)",
		"('2020-01-01 00:00Z') to ('2020-02-01 00:00Z')":   "'month', 3)",
		"('2020-01-01 00:00+1') to ('2020-01-02 00:00+1')": "leave a gap",
		"('2020-01-05 00:00Z') to ('2020-01-12 00:00Z')":   "leave a gap",
		"('2020-01-05 00:00Z') to ('2020-02-05 00:00Z')":   "leave a gap",
	} {
		must(t, postgres.Each(t.Context(), conn, `drop table if exists old; create table old partition of events for values from `+bounds))
		if got := fmt.Sprint(CheckSupply(t.Context(), conn, table)); !strings.HasSuffix(got, want) || !strings.Contains(got, "inserts fail") {
			t.Errorf("%s: %s", bounds, got)
		}
	}
}

// Postgres refuses a partition that begins at the end of the last one, once the default partition has rows of that time.
func TestRemedyWorksWithRowsInTheDefaultPartition(t *testing.T) {
	conn, table := createTable(t, "timestamptz", `range (created_at);
		create table old partition of events for values from ('2020-01-01 00:00+1') to ('2020-01-02 00:00+1');
		create table rest partition of events default;
		insert into events values ('1', 'published', now(), '2020-01-02 00:30+1')`)
	if remedy := fault.Of(CheckSupply(t.Context(), conn, table)); !strings.Contains(remedy.SQL, "outbox_relay_add_partitions") {
		t.Errorf("the remedy is %s", remedy.Remedy)
	}
}

func TestExpiredRowsOfExtremeTimesCount(t *testing.T) {
	conn, table := createTable(t, "timestamptz", `range (created_at);
		create table recent partition of events for values from ('2020-01-01') to ('2020-02-01');
		create table rest partition of events default`)
	for _, created := range []string{"0001-01-01 00:00Z", "-infinity", "9999-12-31 23:59Z", "infinity"} {
		must(t, postgres.Each(t.Context(), conn, `truncate events; insert into events values ('1', 'published', '2020-01-01', '`+created+`')`))
		if CheckDefault(t.Context(), conn, table, day) == nil {
			t.Errorf("an expired row that was created at %s isn't reported", created)
		}
	}
}
