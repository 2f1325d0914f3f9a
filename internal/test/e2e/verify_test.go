package e2e

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/ops/verify"
	"outbox-relay/internal/test/testenv"
)

// runToEnd runs a command, requires its exit code, and returns its output.
func (b *bundle) runToEnd(code int, args ...string) string {
	b.Helper()
	r := b.startCommand(args...)
	if got := r.Wait(3 * time.Minute); got != code {
		b.Fatalf("%q ends with %d, want %d", args, got, code)
	}
	return r.Logs()
}

func (b *bundle) runForJSON(code int, result any, args ...string) {
	b.Helper()
	_, document, _ := strings.Cut(b.runToEnd(code, append(args, "--json")...), "{")
	b.must(json.NewDecoder(strings.NewReader("{" + document)).Decode(result))
}

// requireFindings runs verify. want has the findings with their ids, such as "missing 3, stuck 4".
func (b *bundle) requireFindings(want string, args ...string) (r verify.Report) {
	b.Helper()
	b.runForJSON(min(len(want), 1), &r, append([]string{"verify"}, args...)...)
	var got []string
	for name, f := range map[string]verify.Finding{"missing": r.Missing, "twice": r.Twice, "different": r.Different, "overtaken": r.OutOfOrder, "stuck": r.Stuck, "foreign": r.Foreign} {
		for _, e := range f.Events {
			got = append(got, name+" "+e.ID)
		}
	}
	slices.Sort(got)
	if strings.Join(got, ", ") != want {
		b.Fatalf("verify finds %q, want %q", got, want)
	}
	return r
}

func (b *bundle) requireNotJudged(r verify.Report, doubt verify.Doubt, want int64) {
	b.Helper()
	if r.NotJudged[doubt] != want {
		b.Errorf("not judged: %v, want %d %s", r.NotJudged, want, doubt)
	}
}

// republish stores a message again, past the duplicate window.
func (b *bundle) republish(m message) {
	b.Helper()
	m.Header.Del("Nats-Expected-Last-Sequence")
	testenv.Eventually(b, "the copy to be stored", func() bool {
		ack, err := b.js.PublishMsg(b.Context(), &nats.Msg{Subject: m.Subject, Header: m.Header, Data: m.Data})
		b.must(err)
		return !ack.Duplicate
	})
}

// plantFindings needs ten published events of one transaction. alter and reset are statements for the row with an id.
func (b *bundle) plantFindings(alter, reset string) {
	b.Helper()
	m := b.messages()
	b.must(b.stream().DeleteMsg(b.Context(), m[4].Sequence))
	requireWords(b, b.runToEnd(0, "verify", "--repair", "--yes"), m[4].id, "1 row missing, and 0 rows not judged", "Consumers see replays", "10  matched", "No findings.")
	if last := b.last(); last != 11 {
		b.Fatalf("the stream ends at %d after the repair of one row", last)
	}
	b.exec(alter, m[1].id)
	b.exec(reset, m[2].id)
	b.republish(m[7])
	b.must(b.stream().DeleteMsg(b.Context(), m[6].Sequence))
	b.republish(m[6])
	_, err := b.js.Publish(b.Context(), m[0].Subject, nil, jetstream.WithMsgID("x"))
	b.must(err)
	b.requireFindings(fmt.Sprintf("different %s, foreign x, overtaken %s, stuck %s, twice %s", m[1].id, m[6].id, m[2].id, m[7].id))
}

func TestVerify(t *testing.T) {
	t.Parallel()
	b := setup(t)
	r := b.streaming()
	ids := b.insert(10)
	b.requireStatus("published", ids)
	requireWords(t, b.output("verify"), "10  matched", "19,900  rows from before", "No findings. Judged 10 of 20,010 rows.")
	requireLeaves(t, r)
	b.must(b.stream().DeleteMsg(t.Context(), 5))
	b.requireFindings("missing "+ids[4], "--repair", "--dry-run")
	requireWords(t, b.runToEnd(1, "verify", "--repair", "--yes"), "needs a relay")
}

func TestVerifyFindsEachKind(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	b.streaming("STREAM_DUPLICATE_WINDOW=100ms")
	b.requireStatus("published", b.insert(10))
	b.plantFindings(`update events set payload = '1' where id = $1`, `update events set status = 'pending', published_at = null where id = $1`)
}

func TestVerifyApplicationTables(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, variables := range map[string][]string{
		"bigserial":                      {"COLUMN_PAYLOAD=body", "COLUMN_CREATED_AT=at"},
		"uuid default gen_random_uuid()": {"PAYLOAD_COLUMNS=body,owner", "HEADERS=minimal"},
	} {
		t.Run(name[:4], func(t *testing.T) {
			t.Parallel()
			g := setupGuest(t, `create table box (id `+name+` primary key, body text, owner int, sent bool default false,
					at bigint default extract(epoch from now() + '2h') * 1000);
				insert into box (body, sent) values ('by the poller', true)`,
				append(variables, "COLUMN_STATUS=sent", "STATUS_PENDING=false", "STATUS_PUBLISHED=true", "COLUMN_AGGREGATE_ID=owner")...)
			g.exec(`update box set at = at - 600000`)
			g.expect(0, "", "migrate --grant-relay "+g.role, "POSTGRES_URL="+g.url)
			g.streaming()
			g.exec(`insert into box (body, owner) select i, i from generate_series(1, 10) i`)
			g.runToEnd(0, "wait")
			requireWords(t, g.runToEnd(0, "show", "--aggregate-id", "3"), "published, in public.box", "sequence 3 of")
			requireWords(t, g.runToEnd(1, "show", "--aggregate-id", "x")+g.runToEnd(1, "show", "x"), "has no index", "not located")
			g.plantFindings(`update box set body = '' where id::text = $1`, `update box set sent = false where id::text = $1`)
		})
	}
}

// A purge explains the rows before it and no others, even within one transaction.
func TestVerifyAfterPurge(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupPartitioned(t)
	r := b.streaming()
	began := b.now().Format(time.RFC3339Nano)
	ids := b.insert(1500)
	b.requireStatus("published", ids)
	b.must(b.stream().Purge(t.Context(), jetstream.WithPurgeSequence(1101)))
	b.must(b.stream().DeleteMsg(t.Context(), 1200))
	b.exec(`delete from events where id = $1`, ids[1400])
	report := b.requireFindings("missing " + ids[1199])
	b.requireNotJudged(report, verify.Removed, 1100)
	b.requireNotJudged(report, verify.WithoutRow, 1)
	if len(report.Notes) > 0 || b.stream().CachedInfo().State.Consumers > 0 {
		t.Errorf("the temporary consumer was refused or stays: %q", report.Notes)
	}
	b.requireFindings("", "--to", began)
	b.requireNotJudged(b.requireFindings("", "--repair", "--yes", "--from", began), verify.Removed, 0)
	if last := b.last(); last != 2601 {
		t.Errorf("the stream ends at %d, want 2601", last)
	}
	requireLeaves(t, r)
	b.insert(2)
	b.requireNotJudged(b.requireFindings(""), verify.InFlight, 2)
}

// The runbook for a lost slot with keep.
func TestVerifyRepairsLostSlot(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.env = b.with("AFTER_PUBLISH=keep", "BACKFILL=false")
	b.insert(3)
	r := b.streaming()
	b.requireStream(b.insert(2))
	requireLeaves(t, r)
	b.dropSlot()
	missed := b.insert(1)[0]
	b.runToEnd(0, "drop", b.slot())
	b.migrate()
	b.streaming()
	requireWords(t, b.runToEnd(1, "verify", "--repair", "--yes"), missed, "To replay: nothing", "verify --repair --all")
	requireWords(t, b.runToEnd(0, "verify", "--repair", "--all", "--yes"), missed, "1 row missing, and 0 rows not judged", "Left out: 3 rows")
}

func TestVerifyConsumesNoWork(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.workQueue()
	b.streaming()
	b.requireStatus("published", b.insert(300))
	b.must(b.stream().DeleteMsg(t.Context(), 100)) // as an ack does
	b.requireNotJudged(b.requireFindings(""), verify.Removed, 1)
	if left := b.stream().CachedInfo().State.Msgs; left != 299 {
		t.Errorf("%d of 299 messages are left", left)
	}
}

func TestVerifyUnderLoad(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "mark")
	testenv.OneVersion(t)
	t.Parallel()
	for _, mode := range []string{"mark", "delete", "keep"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			b.env["OUTBOX_AFTER_PUBLISH"] = mode
			b.makeStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.*.*"}, MaxMsgs: 500})
			b.streaming()
			w := b.write(2)
			defer w.stop()
			for range 2 {
				w.await(600)
				b.requireFindings("")
			}
		})
	}
}

func TestVerifySeveralTables(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupTenants(t, 1)
	b.streaming()
	id := b.publish(2)[1]
	b.must(b.stream().DeleteMsg(t.Context(), 2))
	b.requireNotJudged(b.requireFindings("", "--table", "events"), verify.WithoutRow, 0)
	b.requireFindings("missing "+id, "--table", "tenant_1.events")
	b.requireFindings("missing "+id, "--table", `TENANT_1."events"`)
	b.requireFindings("", "--repair", "--yes")
	replayed := b.messages()[3]
	for _, seen := range []string{replayed.id, replayed.Header.Get("ce-id")} {
		requireWords(t, b.runToEnd(0, "replay", "--dry-run", "--id", seen), " 1  in all")
		requireWords(t, b.runToEnd(0, "show", seen), "sequence 5 of")
		requireWords(t, b.runToEnd(1, "retry", seen), "is published, not parked")
		requireWords(t, b.runToEnd(1, "park", seen), "is published already")
	}
	requireWords(t, b.runToEnd(1, "replay", "--id", "nobody's"), "there is no such row")
}

// The permissions of earlier releases allow nothing about consumers.
func TestWithoutConsumerPermissions(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: func(o *server.Options) {
		relay := testenv.RelayUser(t)
		relay.Permissions.Publish.Deny = []string{"$JS.API.CONSUMER.>"}
		o.Users = []*server.User{relay, {Username: "anybody"}}
		o.NoAuthUser = "anybody"
	}})
	b.serveMetrics()
	r := b.streaming()
	const grant = "$JS.API.CONSUMER.LIST.EVENTS"
	testenv.Eventually(t, "the page to name the permission", func() bool { return strings.Contains(b.fetchBody("/api/consumers"), grant) })
	ids := b.insert(300)
	b.requireStatus("published", ids)
	requireWords(t, b.runToEnd(0, "status"), grant, "the consumers were not checked")
	requireWords(t, b.runToEnd(0, "show", ids[99]), grant, "sequence 100 of")
	requireWords(t, b.runToEnd(0, "verify"), "300  matched", "$JS.API.CONSUMER.CREATE.EVENTS.outbox-relay-reader")
	r.WaitLog("the consumers were not checked")
	for line := range strings.Lines(r.Logs()) {
		if strings.Contains(line, "CONSUMER") && !strings.Contains(line, "level=INFO") {
			t.Errorf("an optional permission is worth no warning: %s", line)
		}
	}
}
