package e2e

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// Each table publishes three events. Then its sequence is set back, as by a restore, and the test runs what adopt has printed.
func TestPrintedSetvalIsSafeForEverySequence(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const plain = "bigint default nextval('ids')"
	for name, c := range map[string]struct {
		options, column string
		// next is the sequence's next value after the statement. warning is set instead if no statement may be printed.
		next    int64
		warning string
	}{
		"plain":             {column: plain, next: 4},
		"identity":          {column: "int generated always as identity (sequence name ids)", next: 4},
		"steps of ten":      {options: "start 7 increment 10", column: plain, next: 37},
		"cached":            {options: "cache 20", column: plain, next: 21},
		"negative":          {options: "minvalue -100", column: plain, next: 1},
		"descending":        {options: "increment -1", column: plain, warning: "it counts down"},
		"cycling":           {options: "maxvalue 100 cycle", column: plain, warning: "it starts again"},
		"used up":           {options: "maxvalue 3", column: plain, warning: "its maximum"},
		"in an expression":  {column: "bigint default nextval('ids') * 1000 + 1", warning: "computed from its values"},
		"text":              {column: "text default 'evt_' || nextval('ids')", warning: "computed from its values"},
		"behind a function": {column: "text default next_id()", warning: "The application generates the ids"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupBare(t, testenv.Postgres(t), "TABLE=ob", "COLUMN_ID=id")
			if !strings.Contains(c.column, "identity") {
				b.exec(`create sequence ids ` + c.options + `; create function next_id() returns text language sql as $$select 'e' || nextval('public.ids')$$`)
			}
			b.exec(`create table ob (id ` + c.column + ` primary key, aggregate_type text, event_type text, payload jsonb)`)
			b.runAsOwner(0, "migrate")
			r := b.startCommand("run")
			r.WaitLog("msg=streaming")
			b.exec(`insert into ob (aggregate_type, event_type, payload) select 'order', 'placed', '{}' from generate_series(1, 3)`)
			b.runAsOwner(0, "wait")
			requireLeaves(t, r)
			// To the relay, this is now a copy of the database.
			b.exec(`alter sequence ids restart; update outbox_relay_checkpoints set facts = facts || '{"database_oid": 1}'`)

			said := b.runAsOwner(0, "adopt --dry-run")
			statement := regexp.MustCompile(`SELECT setval.*;`).FindString(said)
			if c.warning != "" {
				if statement != "" || !strings.Contains(said, c.warning) {
					t.Errorf("adopt doesn't just warn that %q:\n%s", c.warning, said)
				}
				return
			}
			b.exec(statement)
			b.exec(fmt.Sprintf(`do $$ declare next bigint := nextval('ids'); begin assert next = %d, 'the next id is ' || next; end $$`, c.next))
		})
	}
}
