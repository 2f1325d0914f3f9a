package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// requirePassed checks that status and wait report passed rows in these words, and that the remedy publishes them.
func (b *bundle) requirePassed(what string, owner ...string) {
	b.Helper()
	problems := scene{bundle: b}.statusProblems()
	if len(problems) != 1 || problems[0].Kind != problem.RowsPassed.Name || !strings.Contains(problems[0].What, what) {
		b.Fatalf("status has %+v, want %s", problems, what)
	}
	if said := b.runToEnd(1, "wait"); !strings.Contains(said, what) {
		b.Errorf("wait says %s", said)
	}
	operator := *b
	operator.env = b.with(owner...)
	operator.pasteCommand(problems[0].Remedy, "replay")
	b.requireNothingWrong()
}

func (b *bundle) requireNothingWrong() {
	b.Helper()
	b.runToEnd(0, "wait")
	var said string
	testenv.Eventually(b, "a sweep on time", func() bool { // a busy machine makes some sweeps slow, and a bad plan makes all slow
		said = b.runToEnd(0, "status")
		return !strings.Contains(said, "the sweep is slow")
	})
	if !strings.HasSuffix(said, "Nothing is wrong.\n") {
		b.Errorf("status says:\n%s", said)
	}
}

// The oldest of 20,000 rows, and a row of another table, whose id must name that table.
func TestPassedRowsOfSeveralTables(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupTenants(t, 1)
	b.forgetFailures()
	b.streaming()
	b.insert(1)
	b.requireNothingWrong()
	b.exec(`update events set status = 'pending' where id = (select min(id) from events)`)
	b.requirePassed(`"public"."events", 1 row is pending`, "POSTGRES_URL="+b.url)
	b.exec(`update tenant_1.events set status = 'pending'`)
	b.requirePassed(`"tenant_1"."events", 1 row is pending`, "POSTGRES_URL="+b.url)
}

// Rows that OUTBOX_BACKFILL=false has left out are no problem, also after a restart. A row that is pending again is one.
func TestPassedRowsBesideRowsLeftOut(t *testing.T) {
	testenv.Full(t)
	g := setupTextbook(t, `insert into box default values`, "BACKFILL=false")
	g.migrate()
	r := g.streaming()
	g.exec(`insert into box default values`)
	g.requireNothingWrong()
	g.exec(`update box set state = 'Again' where id = 2`)
	requireLeaves(t, r)
	g.streaming()
	g.requirePassed("1 row is pending", g.asOwner())
	if messages := g.messages(); len(messages) != 2 || messages[1].Header.Get("ce-id") != "2" {
		t.Errorf("the stream has %v", messages)
	}
	g.awaitRows(1, "box where id = 1 and state = 'New'")
}

// With delete, in partitions, and with an id that needs quotes: a row came back without an insert that the slot shows.
func TestPassedRowsInPartitions(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id text primary key, payload jsonb default '{}', done timestamptz) partition by hash (id);
		create table box_0 partition of box for values with (modulus 2, remainder 0);
		create table box_1 partition of box for values with (modulus 2, remainder 1)`, "COLUMN_PUBLISHED_AT=done", "AFTER_PUBLISH=delete")
	g.migrate()
	g.streaming()
	g.exec(`insert into box (id, done) values ('it''s $(here)', now()), ('-x', now()); update box set done = null`)
	g.requirePassed("2 rows are pending", g.asOwner())
	g.awaitRows(0, "box")
}

// Rows that are on their way are not passed, however many there are, and neither are those that keep leaves pending.
func TestRowsOnTheirWayAreNotPassed(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "mark")
	testenv.OneVersion(t)
	for _, mode := range []string{"mark", "delete", "keep"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			b.env["OUTBOX_AFTER_PUBLISH"] = mode
			r := b.streaming()
			whileFrozen(r, func() {
				b.insert(3000)
				status := b.startCommand("status", "--json")
				if mode != "keep" {
					testenv.Eventually(t, "the command to wait for the relay", func() bool {
						return b.count(`select count(*) from pg_stat_activity where application_name = 'outbox-relay command'
							and datname = current_database() and query like 'select epoch%' and now() - backend_start > '1 s'`) > 0 || !status.Running()
					})
				}
				r.Thaw()
				requireEnd(t, status, 0)
				if strings.Contains(status.Logs(), problem.RowsPassed.Name) {
					t.Errorf("status says:\n%s", status.Logs())
				}
			})
			b.requireNothingWrong()
		})
	}
}

// A row that is written all the time never has the same version twice. If each write is an upsert, the relay has passed the
// row. If each is a new insert, it hasn't.
func TestBusyRows(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	for write, isPassed := range map[string]bool{
		`insert into box (id) values (1) on conflict (id) do update set state = 'New'`: true,
		`delete from box; insert into box (id) values (1)`:                             false,
	} {
		t.Run(fmt.Sprint(isPassed), func(t *testing.T) {
			t.Parallel()
			g := setupServedGuest(t, "MESSAGE_ID=Outbox-Id")
			g.streaming()
			g.exec(write)
			g.awaitRows(1, "box where state = 'Sent'")
			g.exec(write)
			conn := g.connect()
			stopped := make(chan struct{})
			ctx, stop := context.WithCancel(t.Context())
			go func() {
				defer close(stopped)
				for wait.For(ctx, 150*time.Millisecond) == nil {
					_, _ = conn.Exec(ctx, write) // it fails only when the test ends
				}
			}()
			defer func() {
				stop()
				<-stopped
			}()
			for range 3 {
				if problems := (scene{bundle: g.bundle}).statusProblems(); (indexOfKind(problems, problem.RowsPassed) >= 0) != isPassed {
					t.Fatalf("status has %+v", problems)
				}
			}
			if isPassed {
				g.runToEnd(1, "wait")
			}
		})
	}
}
