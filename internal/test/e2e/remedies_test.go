package e2e

import (
	"encoding/json"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/test/testenv"
)

// followAdopt runs the adopt command that a message names. It checks first that the command changes nothing without an answer.
func (b *bundle) followAdopt(message string, changes ...string) string {
	b.Helper()
	found := regexp.MustCompile("`outbox-relay adopt (--[a-z-]+)`").FindStringSubmatch(message)
	if found == nil {
		b.Fatalf("no adopt command in %s", message)
	}
	b.awaitFreeSlot()
	guest{bundle: b}.expect(1, "pass --yes", "adopt "+found[1], changes...)
	return guest{bundle: b}.expect(0, "Done.", "adopt --yes "+found[1], changes...)
}

func (b *bundle) diagnose(changes ...string) (d ops.Diagnosis) {
	b.Helper()
	doctor := testenv.StartRelay(b, b.asRelay(b.with(changes...)), "doctor", "--json")
	doctor.Wait(3 * time.Minute)
	b.must(json.NewDecoder(strings.NewReader(doctor.Logs())).Decode(&d))
	return d
}

var harmfulAdvice = regexp.MustCompile(`pg_drop_replication_slot|(UPDATE|DELETE FROM) \S*outbox_relay_checkpoints|outbox-relay drop|stream rm|--max-age=7d`)

// An event without a row waits in the slot. Whatever doctor takes for the cause, its statements leave that event, and other programs' objects, alone.
func TestPastedStatementsKeepWaitingEvents(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupAlone(t, nil)
	r := b.streaming()
	ids := b.insert(1)
	b.exec(forgeEvent)
	b.requireStatus("published", ids)
	r.WaitLog("skipped")
	requireLeaves(t, r)
	b.exec(`select pg_create_logical_replication_slot('theirs', 'pgoutput'), pg_create_physical_replication_slot('standby')`)
	b.exec(`create publication theirs for table events where (id <> '')`)
	const others = `select concat((select count(*) from pg_replication_slots), (select count(*) from outbox_relay_skipped),
		(select (pubupdate, rowfilter) from pg_publication join pg_publication_tables using (pubname) where pubname = 'theirs'),
		(select c from outbox_relay_checkpoints c), (select count(*) from pg_publication_tables))`
	before := b.text(others)
	ids = append(ids, b.emitOne(`'{}'`))
	pasted := 0
	for _, c := range []struct{ sql, variable string }{
		{"", "NATS_URL=" + testenv.NATS(t, testenv.NATSOptions{}).URL()},
		{"", "STREAM=OTHER"}, {"", "SLOT=theirs"}, {"", "SLOT=standby"}, {"", "PUBLICATION=theirs"}, {"", "AFTER_PUBLISH=delete"}, {"", "FOLLOW=rows"},
		{`create table private (like events including all)`, "TABLE=private"},
		{`alter table events disable trigger on_events_create; revoke update on events from relay`, "BACKFILL=false"},
		{`alter table events enable row level security`, "BACKFILL=true"},
		{`drop publication theirs; alter publication outbox_relay set (publish = 'delete', publish_via_partition_root = false)`, "AFTER_PUBLISH=keep"},
		{`alter publication outbox_relay drop table events`, "AFTER_PUBLISH=keep"},
		{`create publication theirs for table events where (id <> '')`, "AFTER_PUBLISH=keep"},
	} {
		b.exec(c.sql)
		for _, check := range b.diagnose(c.variable).Checks {
			if harm := harmfulAdvice.FindString(check.Remedy + check.SQL + check.Shell); harm != "" {
				t.Errorf("with %s, %s advises %s", c.variable, check.Name, harm)
			}
			if check.SQL != "" {
				b.runEach(check.SQL)
				pasted++
			}
			if strings.HasPrefix(check.Name, "publication") && check.Shell == "outbox-relay migrate" {
				b.migrate(c.variable)
				pasted++
			}
		}
	}
	if after := b.text(others); after != before || pasted < 7 {
		t.Errorf("%d statements have changed %s to %s", pasted, before, after)
	}
	b.streaming()
	b.requireStream(ids)
}

func TestAdoptAfterMissedRows(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, c := range map[string]struct{ mode, before, after, says, ids string }{
		"publication":  {"keep", `alter publication outbox_relay drop table box`, `alter publication outbox_relay add table box`, "the slot keeps", "1 3 4"},
		"advanced":     {"keep", ``, `select pg_replication_slot_advance('$SLOT', pg_current_wal_lsn())`, "the slot keeps", "1 3 4"},
		"lost":         {"keep", ``, `select pg_drop_replication_slot('$SLOT')`, "stay unpublished", "1 4"},
		"lost, mark":   {"mark", ``, `select pg_drop_replication_slot('$SLOT')`, "stay unpublished", "1 4"},
		"lost, delete": {"delete", ``, `select pg_drop_replication_slot('$SLOT')`, "stay unpublished", "1 4"},
	} {
		t.Run(name, func(t *testing.T) {
			const insert = `insert into box default values`
			g := setupTextbook(t, "", "AFTER_PUBLISH="+c.mode, "BACKFILL=false")
			g.migrate()
			r := g.streaming()
			g.exec(insert)
			g.requireIDs("1")
			g.expect(1, "is running", "adopt --start-over --yes")
			requireLeaves(t, r)
			g.awaitFreeSlot()
			g.expect(0, "nothing to do", "adopt --skip-missed")
			g.expect(0, "LOST FOR GOOD", "adopt --start-over --dry-run")
			for _, sql := range []string{c.before, insert, strings.ReplaceAll(c.after, "$SLOT", g.slot()), insert} {
				g.exec(sql)
			}
			requireWords(t, g.followAdopt(g.expect(1, "OUTBOX_POSTGRES_URL", "run")), c.says)
			g.streaming()
			g.exec(insert)
			g.requireIDs(c.ids)
			g.expect(0, "The slot has missed rows", "verify --repair --yes", g.asOwner())
			g.awaitStatusFromAfar("verify --repair --all")
			g.expect(0, "No findings", "verify --repair --all --yes", g.asOwner())
			if g.last() != 4 {
				t.Errorf("after the repair, the stream has %d messages", g.last())
			}
			g.requireNothingWrong()
		})
	}
}

// The policy fails in a session that hasn't set the tenant.
func TestOwnerNeedsNoBypassOfRowSecurity(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id serial primary key, tenant text, event_type text, payload text, status text default 'pending',
			created_at timestamp default now(), available_at timestamptz);
		alter table box enable row level security, force row level security; create policy own on box using (tenant = current_setting('app.tenant'));
		insert into box (tenant, event_type, payload) values ('a', 'placed', '{}'); select lo_create(0)`,
		"COLUMN_STATUS=status", "STATUS_PENDING=pending", "STATUS_PUBLISHED=sent", "FOLLOW=rows", "COLUMN_DUE_AT=available_at")
	app := g.role + "_app"
	g.exec(`create role ` + app + ` login; alter table box owner to ` + app + `; alter database ` + g.database() + ` owner to ` + app)
	address, err := url.Parse(g.url)
	g.must(err)
	address.User = url.User(app)
	asApp := "POSTGRES_URL=" + address.String()
	said := g.expect(0, "init has read none", "init --yes", asApp) + g.expect(0, "", "migrate --grant-relay "+g.role, asApp) +
		g.expect(1, "only the relay uses", "doctor", asApp) + g.expect(1, "only the relay uses", "run", asApp)
	if strings.Contains(said, "ALTER ROLE") {
		t.Fatalf("the owner is advised:\n%s", said)
	}
	g.exec(regexp.MustCompile(`ALTER ROLE \S+ BYPASSRLS`).FindString(g.expect(1, "hides rows", "run")))
	r := g.streaming()
	g.requireIDs("1")
	requireLeaves(t, r)
	g.dropSlot()
	g.expect(0, "dropped publication", "drop "+g.slot(), asApp)
}

func TestDevAsksAtSignsOfProduction(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	cluster := testenv.OwnPostgres(t, nil)
	l := setupLaptop(t, cluster, testenv.Database(t, cluster), "delete")
	const dropSlot = `select pg_drop_replication_slot('theirs')`
	for _, c := range []struct{ make, sign, undo string }{
		{`create table orders as select generate_series(0, 100000); analyze orders`, "orders has more than 100000 rows", `delete from orders`},
		{`select pg_create_physical_replication_slot('theirs', true)`, "has a standby", dropSlot},
		{`select pg_create_logical_replication_slot('theirs', 'pgoutput')`, "replication slot theirs", dropSlot},
	} {
		l.exec(c.make)
		requireWords(t, l.expect(1, "pass --yes", "dev"), c.sign)
		l.exec(c.undo)
	}
	l.startDev()
	l.publishOne()
}
