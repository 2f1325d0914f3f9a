package e2e

import (
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
)

// The publication has only the relay's tables, whatever has become of their names.
func TestDropSeveralTables(t *testing.T) {
	testenv.Full(t)
	b := setupOwnTenants(t)
	b.create("t_c", "t_d")
	b.exec(`create table gone (like ob including all)`)
	b.env["OUTBOX_TABLE"] += ",public.gone"
	b.create()
	r := b.streaming()
	b.exec(`alter schema t_a rename to left_a`)
	testenv.Eventually(t, "the table to leave", func() bool {
		return b.count(`select count(*) from outbox_relay_checkpoints where tables::text ~ '"(left|leaves_at)"'`) == 1
	})
	requireLeaves(t, r)
	b.awaitFreeSlot()
	b.exec(`alter schema t_b rename to left_b; alter schema t_c rename to t_e; drop table gone`)
	if out := (guest{bundle: b.bundle}).expect(0, "dropped slot", "drop "+b.slot()); !strings.Contains(out, "dropped publication") {
		t.Errorf("the publication stays:\n%s", out)
	}
}

// drop removes the slot's records, and leaves the events that the next relay publishes.
func TestDropRecords(t *testing.T) {
	t.Parallel()
	g := guest{bundle: setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})}
	g.expect(0, "", "migrate")
	r := testenv.StartRelay(t, g.env)
	r.WaitLog("msg=streaming")
	g.awaitRows(1, "outbox_relay_readers")
	requireLeaves(t, r)
	g.awaitFreeSlot()
	g.exec(`insert into outbox_relay_deferred (id, outbox, body) values ('waits', 'events', 'x')`)
	g.exec(`insert into outbox_relay_skipped (slot, reason, commit_lsn, ordinal, id, body)
		values ($1, 'signature', '0/1', 1, 'event_1', 'x'), ($1, 'signature', '0/1', 2, null, 'no event'), ('other', 'status', '0/1', 1, 'a', null)`, g.slot())
	g.expect(1, "outbox_relay_skipped holds the only copy of 1 ", "drop "+g.slot())
	g.exec(`delete from outbox_relay_skipped where id = 'event_1'`)
	g.expect(0, "kept 1 row in outbox_relay_deferred", "drop "+g.slot())
	for from, want := range map[string]int{"outbox_relay_skipped": 1, "outbox_relay_readers": 0, "outbox_relay_deferred": 1} {
		if got := g.count(`select count(*) from ` + from); got != want {
			t.Errorf("%s has %d rows, want %d", from, got, want)
		}
	}
}

// Neither of the README's roles may do all that drop does. The remedy that each is told works without a superuser.
func TestDropRemedy(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for role, lacks := range map[string]string{"relay": "ownership of publication", "owner": "lacks REPLICATION"} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			g := guest{bundle: setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})}
			owner := g.slot() + "owner"
			relay := g.slot() + "relay"
			address, err := url.Parse(g.url)
			g.must(err)
			as := func(role string) string {
				address.User = url.User(role)
				return address.String()
			}
			g.exec(`create role ` + owner + ` login; create role ` + relay + ` login replication; alter database ` + g.text(`select quote_ident(current_database())`) + ` owner to ` + owner)
			g.env = g.with("NATS_USER=", "NATS_PASSWORD=")
			g.expect(0, "", "migrate --grant-relay "+relay, "POSTGRES_URL="+as(owner))
			r := testenv.StartRelay(t, g.with("POSTGRES_URL="+as(relay)))
			r.WaitLog("msg=streaming")
			requireLeaves(t, r)
			g.awaitFreeSlot()

			out := g.expect(1, lacks, "drop "+g.slot(), "POSTGRES_URL="+as(g.slot()+role))
			remedy := regexp.MustCompile("as a role with REPLICATION, such as the relay's, run (SELECT .*); then run `outbox-relay (.*)` as role (\\w+)").FindStringSubmatch(out)
			if remedy == nil || strings.Contains(out, "GRANT") {
				t.Fatalf("no remedy that works:\n%s", out)
			}
			conn, err := pgx.Connect(t.Context(), as(relay))
			g.must(err)
			_, err = conn.Exec(t.Context(), remedy[1])
			g.must(err)
			g.must(conn.Close(t.Context()))
			g.expect(0, "dropped publication", remedy[2], "POSTGRES_URL="+as(remedy[3]))
			g.awaitRows(0, "outbox_relay_checkpoints")
		})
	}
}

// A poller skips failed rows, so the way back to it reports them. The remedy also works after the relay is gone.
func TestWayBackReportsParkedRows(t *testing.T) {
	t.Parallel()
	g := setupGuest(t, textbookTable+`; create table other (like box including all)`,
		append([]string{"TABLE=box,other", "STATUS_FAILED=Bad"}, textbookVariables...)...)
	g.migrate()
	r := g.streaming()
	g.exec(`insert into box (meta) values (` + badHeaders + `), (null); insert into other (meta) values (` + badHeaders + `)`)
	g.expect(0, "2 rows are parked", "wait")
	requireLeaves(t, r)
	g.awaitFreeSlot()
	requireWords(t, g.expect(0, "dropped slot", "drop "+g.slot(), g.asOwner()), "2 rows are parked", "must never be sent", "retry --all")
	g.expect(0, "2 rows are pending again", "retry --all", g.asOwner())
	g.awaitRows(2, `(table box union all table other) as e where state = 'New'`)
}
