package e2e

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/ops/verify"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// lifeShape is a table with the columns id and payload. done marks a row as its poller does.
type lifeShape struct {
	columns, variables, pending, done string
	hasExactTimes                     bool
}

var lifeShapes = []lifeShape{
	{"id serial primary key, made timestamptz default clock_timestamp(), sent timestamptz", timeMarker, "sent is null", "sent = clock_timestamp()", true},
	{"id serial primary key, made timestamp default clock_timestamp(), sent timestamp", timeMarker, "sent is null", "sent = clock_timestamp()", false},
	{"id serial primary key, made timestamp default clock_timestamp(), sent bool default false", "COLUMN_CREATED_AT=made TIME_ZONE={zone} " + flagMarker, "not sent", "sent = true", true},
	{"id uuid primary key default gen_random_uuid(), sent bool default false", flagMarker, "not sent", "sent = true", false},
}

const (
	timeMarker = "COLUMN_CREATED_AT=made COLUMN_PUBLISHED_AT=sent"
	flagMarker = "COLUMN_STATUS=sent STATUS_PENDING=false STATUS_PUBLISHED=true"
)

// life is an outbox to which ordinary things happen. Each row's payload has its number.
type life struct {
	guest
	*rand.Rand
	lifeShape
	payloadType string

	relay   *testenv.Relay
	schemas []string // each has a table box
	rows    int
	names   int    // of schemas, so far
	since   uint64 // a loss is planted after this message
}

func newLife(t *testing.T, seed uint64) *life {
	l := &life{Rand: rand.New(rand.NewPCG(seed, 43)), lifeShape: lifeShapes[seed%uint64(len(lifeShapes))], payloadType: "json"}
	zone := []string{"Asia/Singapore", "America/Los_Angeles"}[l.IntN(2)]
	l.guest = setupGuest(t, "set timezone = '"+zone+"'", append(strings.Fields(strings.ReplaceAll(l.variables, "{zone}", zone)),
		"TABLE=s0.box,s*.box", "PUBLISH_PENDING=true", "FOLLOW="+[]string{"rows", "inserts"}[l.IntN(2)])...)
	l.env = l.with(l.asOwner())
	l.createTable()
	l.createTable()
	l.insert(l.schemas[0], 2) // the backlog
	l.restart()
	return l
}

func (l *life) insert(schema string, rows int) {
	l.exec(fmt.Sprintf(`insert into %s.box (payload) select format('{"n":%%s}', n)::json from generate_series(%d, %d) n`, schema, l.rows+1, l.rows+rows))
	l.rows += rows
}

// poll inserts rows, and finishes them as a poller with a broker of its own does.
func (l *life) poll(schema string) {
	l.insert(schema, 3)
	l.exec(`update ` + schema + `.box set ` + l.done + ` where ` + l.pending)
}

// createTable creates a table that has had a poller.
func (l *life) createTable() {
	l.stop()
	schema := fmt.Sprint("s", l.names)
	l.names++
	l.schemas = append(l.schemas, schema)
	l.exec(`create schema ` + schema + `; create table ` + schema + `.box (payload ` + l.payloadType + `, ` + l.columns + `)`)
	l.poll(schema)
}

func (l *life) stop() {
	if l.relay != nil {
		l.expect(0, "", "wait")
		requireLeaves(l, l.relay)
		l.awaitFreeSlot()
		l.relay = nil
	}
}

func (l *life) restart() {
	l.stop()
	l.expect(0, "", "migrate")
	l.relay = l.streaming()
}

func (l *life) publish() {
	for _, schema := range l.schemas {
		l.insert(schema, 1+l.IntN(3))
	}
	l.expect(0, "", "wait")
}

// happenings lose no event.
var happenings = []struct {
	name   string
	happen func(*life)
}{
	{"a way back and forth", func(l *life) {
		l.stop()
		l.expect(0, "", "drop "+l.slot())
		l.poll(l.schemas[l.IntN(len(l.schemas))])
		l.since = l.last()
	}},
	{"a rename", func(l *life) {
		l.stop()
		i := 1 + l.IntN(len(l.schemas)-1)
		name := fmt.Sprint("s", l.names)
		l.exec(`alter schema ` + l.schemas[i] + ` rename to ` + name)
		l.schemas[i] = name
		l.names++
	}},
	{"a late table", (*life).createTable},
	{"another setting", func(l *life) {
		l.stop()
		l.env = l.with("FOLLOW="+[]string{"rows", "inserts"}[l.IntN(2)], "HEADERS="+[]string{"cloudevents", "minimal"}[l.IntN(2)])
	}},
	{"another type", func(l *life) {
		l.stop()
		if !l.hasExactTimes { // a rewrite erases the rows' transaction ids: verify finds an earlier gap, but may not know its row
			l.since = l.last()
		}
		l.payloadType = map[string]string{"json": "jsonb", "jsonb": "json"}[l.payloadType]
		for _, schema := range l.schemas {
			l.exec(`alter table ` + schema + `.box alter payload type ` + l.payloadType)
		}
	}},
	{"a purge", func(l *life) {
		l.must(l.stream().Purge(l.Context(), jetstream.WithPurgeSequence(1+l.Uint64N(l.last()))))
	}},
	{"a cleanup", func(l *life) {
		l.exec(fmt.Sprintf(`delete from %s.box where (payload ->> 'n')::int < %d`, l.schemas[0], l.rows/2))
	}},
	{"a replay", func(l *life) {
		l.expect(0, "", "replay --yes --id "+l.text(`select id::text from `+l.schemas[0]+`.box order by (payload ->> 'n')::int desc limit 1`))
	}},
}

func numberOf(m message) string {
	return strings.NewReplacer(" ", "", `{"n":`, "", "}", "").Replace(string(m.Data))
}

// deleteMessage deletes a message whose row is left, and returns it. Deleting the first would be a purge.
func (l *life) deleteMessage() message {
	messages := l.messages()
	copies := map[string]int{}
	for _, m := range messages {
		copies[numberOf(m)]++
	}
	var union []string
	for _, schema := range l.schemas {
		union = append(union, `select payload ->> 'n' from `+schema+`.box`)
	}
	rows, err := postgres.Value[[]string](l.Context(), l.sql, `select array(`+strings.Join(union, " union ")+`)`)
	l.must(err)
	candidates := slices.DeleteFunc(messages[1:], func(m message) bool {
		return m.Sequence <= l.since || copies[numberOf(m)] > 1 || !slices.Contains(rows, numberOf(m))
	})
	lost := candidates[l.IntN(len(candidates))]
	l.must(l.stream().DeleteMsg(l.Context(), lost.Sequence))
	return lost
}

// requireRepair runs a command, and requires that it publishes exactly one row.
func (l *life) requireRepair(number string, args ...string) message {
	l.Helper()
	before := l.last()
	l.runToEnd(0, args...)
	messages := l.messages()
	repaired := messages[len(messages)-1]
	if l.last() != before+1 || numberOf(repaired) != number {
		l.Fatalf("%q publishes %d messages, the last with row %s; want only row %s", args, l.last()-before, numberOf(repaired), number)
	}
	l.requireFindings("")
	return repaired
}

// After a life without a loss, verify finds nothing and a repair sends nothing. A loss that is then planted is found, and the repair that verify
// names restores exactly that event. LIVES says how many lives there are, and LIVES_SEED which is the first.
func TestVerifyLives(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	first := testenv.Number[uint64](t, "LIVES_SEED", 1)
	for seed := first; seed < first+testenv.Number[uint64](t, "LIVES", 8); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			l := newLife(t, seed)
			l.publish()
			for range 4 {
				h := happenings[l.IntN(len(happenings))]
				t.Log(h.name)
				h.happen(l)
				l.restart()
				l.publish()
			}
			before := l.last()
			l.expect(0, "No findings", "verify --repair --yes")
			if l.last() != before {
				t.Fatalf("a repair of nothing publishes %d messages", l.last()-before)
			}

			lost := l.deleteMessage()
			t.Logf("message %d is deleted: %s", lost.Sequence, lost.id)
			l.expect(1, "`outbox-relay verify --repair` replays", "verify")
			repaired := l.requireRepair(numberOf(lost), "verify", "--repair", "--yes")
			was := lost.Header.Get("ce-id")
			if now := repaired.Header.Get("ce-id"); was != "" && now != "" && was != now {
				t.Errorf("the event had the id %s, and its repair has %s", was, now)
			}
			l.requireMistakeIsFound()
		})
	}
}

// requireMistakeIsFound marks a row that was never sent, as a relay with a fault would.
func (l *life) requireMistakeIsFound() {
	l.Helper()
	l.env = l.with("FOLLOW=rows")
	l.restart()
	l.stop()
	l.insert(l.schemas[0], 1)
	l.exec(`set local timezone = 'UTC'; update ` + l.schemas[0] + `.box set ` + l.done + ` where ` + l.pending)
	l.restart()
	var report verify.Report
	before := l.last()
	l.runForJSON(1, &report, "verify", "--repair", "--yes")
	if report.Missing.Count != 1 || report.Gone != 0 || l.last() != before {
		l.Fatalf("a plain repair publishes %d messages, and reports %+v", l.last()-before, report)
	}
	repair := []string{"verify", "--repair", "--all", "--yes"}
	if !strings.Contains(l.runToEnd(1, "verify"), "run `outbox-relay verify --repair --all`") {
		repair = []string{"replay", "--yes", "--id", report.Missing.Events[0].ID}
	}
	l.requireRepair(fmt.Sprint(l.rows), repair...)
}
