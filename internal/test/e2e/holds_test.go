package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/test/testenv"
)

// holdSetup is an outbox whose rows have a number, an aggregate, and headers that can be made invalid.
type holdSetup struct {
	guest
	// table has the columns id, aggregate_id, headers and payload.
	table string
	// isParked is a condition for a parked row e.
	isParked string
	// published has the ids of the events that the stream must have so far, in order.
	published []string
}

func setupBuiltInHolds(t *testing.T, variables ...string) *holdSetup {
	b := setupFresh(t)
	b.env = b.with(variables...)
	return &holdSetup{guest: guest{bundle: b}, table: "events", isParked: "status = 'failed'"}
}

func setupOwnHolds(t *testing.T, variables ...string) *holdSetup {
	g := setupGuest(t, `create table box (id bigserial primary key, aggregate_type text, aggregate_id text, event_type text, headers jsonb, payload jsonb,
		published_at timestamptz)`, append([]string{"COLUMN_AGGREGATE_TYPE=aggregate_type", "COLUMN_AGGREGATE_ID=aggregate_id",
		"COLUMN_EVENT_TYPE=event_type", "COLUMN_HEADERS=headers"}, variables...)...)
	g.migrate()
	g.exec(`set search_path = public, outbox_relay`)
	return &holdSetup{guest: g, table: "box", isParked: "e.id::text in (select id from outbox_relay_failures where status = 'failed')"}
}

var holdSetups = map[string]func(t *testing.T) *holdSetup{
	"defaults":  func(t *testing.T) *holdSetup { return setupBuiltInHolds(t) },
	"rows":      func(t *testing.T) *holdSetup { return setupBuiltInHolds(t, "FOLLOW=rows") },
	"delete":    func(t *testing.T) *holdSetup { return setupBuiltInHolds(t, "AFTER_PUBLISH=delete") },
	"own table": func(t *testing.T) *holdSetup { return setupOwnHolds(t, "COLUMN_PUBLISHED_AT=published_at") },
	"own table and rows": func(t *testing.T) *holdSetup {
		return setupOwnHolds(t, "COLUMN_PUBLISHED_AT=published_at", "FOLLOW=rows")
	},
	"own table and delete": func(t *testing.T) *holdSetup { return setupOwnHolds(t, "AFTER_PUBLISH=delete") },
	"any": func(t *testing.T) *holdSetup {
		h := setupBuiltInHolds(t)
		h.useAnyStream(jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events.>"}})
		return h
	},
}

// eachHoldSetup runs a test on all setups. All but the defaults are in the tier full.
func eachHoldSetup(t *testing.T, test func(*holdSetup)) {
	testenv.OneVersion(t)
	t.Parallel()
	for name, setup := range holdSetups {
		t.Run(name, func(t *testing.T) {
			if name != "defaults" {
				testenv.Full(t)
			}
			t.Parallel()
			test(setup(t))
		})
	}
}

// commit inserts n events of an aggregate, and returns their ids. headers is an SQL expression.
func (h *holdSetup) commit(aggregate, headers string, n int) []string {
	h.Helper()
	return strings.Fields(h.text(fmt.Sprintf(`with added as (insert into %s (aggregate_type, aggregate_id, event_type, headers, payload)
		select 'order', '%s', 'changed', %s, to_jsonb(i) from generate_series(1, %d) i returning id)
		select string_agg(id::text, ' ' order by id) from added`, h.table, aggregate, headers, n)))
}

// passOther commits an event of another aggregate, and checks that the stream gets it next.
func (h *holdSetup) passOther() {
	h.Helper()
	h.requireNext(h.commit("other", "null", 1))
}

func (h *holdSetup) requireNext(ids ...[]string) {
	h.Helper()
	h.published = append(h.published, slices.Concat(ids...)...)
	testenv.Eventually(h, fmt.Sprint(len(h.published), " messages"), func() bool { return h.last() >= uint64(len(h.published)) })
	var got []string
	for _, m := range h.messages() {
		id, _ := sweep.RowID(m.id)
		got = append(got, id)
	}
	if diff := firstDifference(got, h.published); diff != "" {
		h.Fatal(diff)
	}
}

func (h *holdSetup) awaitParked(n int) {
	h.Helper()
	h.awaitRows(n, h.table+" e where aggregate_type = 'order' and "+h.isParked)
}

func (h *holdSetup) retry(ids ...string) {
	h.Helper()
	h.expect(0, "pending again", "retry "+strings.Join(ids, " "), h.asOwner())
}

// repairAndRetry corrects the first row, and retries all. With `rows`, a corrected row of your own table is pending again at once.
func (h *holdSetup) repairAndRetry(ids ...string) {
	h.Helper()
	h.exec(`update `+h.table+` set headers = null where id::text = $1`, ids[0])
	if h.table == "events" || h.env["OUTBOX_FOLLOW"] != "rows" {
		h.retry(ids...)
	}
}

func TestParkedEventHoldsItsAggregate(t *testing.T) {
	eachHoldSetup(t, func(h *holdSetup) {
		r := h.streaming()
		h.requireNext(h.commit("a", "null", 1))
		first := h.commit("a", badHeaders, 1)
		early := h.commit("a", "null", 3)
		second := h.commit("a", badHeaders, 1)
		late := h.commit("a", "null", 2)
		h.passOther()
		h.awaitParked(7)

		h.retry(early[1])
		h.retry(first[0])
		h.passOther()
		h.awaitParked(7)

		requireLeaves(h, r)
		late = append(late, h.commit("a", "null", 1)...)
		h.streaming()
		h.repairAndRetry(first[0])
		h.requireNext(first, early)
		h.awaitParked(4)

		h.exec(`delete from `+h.table+` where id::text = $1`, second[0])
		h.requireNext(late)
		h.requireNext(h.commit("a", "null", 1))
		h.awaitRows(0, "outbox_relay_holds")
	})
}

func TestFollowersAreCountedApart(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	h := setupBuiltInHolds(t)
	h.streaming()
	first := h.commit("a", badHeaders, 1)
	followers := h.commit("a", "null", 2500)
	h.awaitParked(2501)
	status := strings.Join(strings.Fields(h.expect(0, "", "status")), " ")
	for _, want := range []string{"parked 1 followers 2,500", "1 row is parked, such as " + first[0], "2,500 rows are waiting until"} {
		if !strings.Contains(status, want) || strings.Contains(status, followers[2499]) {
			t.Fatalf("status lacks %q, or lists a follower:\n%s", want, status)
		}
	}
	h.repairAndRetry(first[0])
	if output := h.expect(0, "", "wait"); strings.Contains(output, "Not published") {
		t.Fatalf("wait has returned before the followers were published:\n%s", output)
	}
	h.requireNext(first, followers)
}

// Two transactions insert in one order and commit in the other, so the ids' order is wrong.
func TestRetryOfAllFollowsTheOrderOfCommits(t *testing.T) {
	testenv.CI(t)
	eachHoldSetup(t, func(h *holdSetup) {
		h.streaming()
		tx, err := h.connect().Begin(h.Context())
		h.must(err)
		var last string
		h.must(tx.QueryRow(h.Context(), `insert into `+h.table+` (aggregate_type, aggregate_id, event_type, payload)
			values ('order', 'a', 'changed', '0') returning id::text`).Scan(&last))
		first := h.commit("a", badHeaders, 1)
		middle := h.commit("a", "null", 2)
		h.must(tx.Commit(h.Context()))
		h.awaitParked(4)
		h.repairAndRetry(slices.Concat(first, middle, []string{last})...)
		h.requireNext(first, middle, []string{last})
	})
}

// The stream refuses an event when the sender has later ones of its aggregate already.
func TestRefusedEventHoldsEventsInFlight(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	t.Run("own", func(t *testing.T) {
		t.Parallel()
		h := setupOwnHolds(t, "COLUMN_PUBLISHED_AT=published_at", "STREAM_DUPLICATE_WINDOW=10m")
		h.streaming()
		reused := h.commit("other", "null", 1)
		h.requireNext(reused)
		h.expect(0, "", "wait")
		h.exec(`delete from box; insert into box (id, aggregate_type, aggregate_id, event_type, payload)
			select id, 'order', aggregate, 'changed', '{}'
			from unnest('{100, 101, 1, 102, 103, 104}'::int[], '{a, b, a, a, b, a}'::text[]) as u(id, aggregate)`)
		h.requireNext([]string{"100", "101", "103"})
		h.awaitParked(3)
		h.exec(`delete from box where id = 1`)
		h.requireNext([]string{"102", "104"})
	})
	t.Run("any", func(t *testing.T) {
		t.Parallel()
		h := holdSetups["any"](t)
		config := h.stream().CachedInfo().Config
		config.MaxMsgSize = 2000
		_, err := h.js.UpdateStream(t.Context(), config)
		h.must(err)
		h.streaming()
		h.exec(`begin`)
		first := h.commit("a", `jsonb_build_object('note', repeat('x', 3000))`, 1)
		followers := h.commit("a", "null", 200)
		h.exec(`commit`)
		h.passOther()
		h.awaitParked(201)
		h.repairAndRetry(first[0])
		h.requireNext(first, followers)
	})
}

// The consumer has taken the messages, so only their order tells which events were stored. Followers lie between them.
func TestCrashBetweenFollowers(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	h := setupBuiltInHolds(t)
	h.workQueue()
	r := h.streaming()
	first := h.commit("a", badHeaders, 1)
	followers := h.commit("a", "null", 1)
	h.awaitParked(2)

	// Make the checkpoint's writes fail. The lock of holdRecording would block the connection that also lists the followers.
	allowRecording := h.raiseAt("update on outbox_relay_checkpoints", "true", "disk_full")
	var want []string
	h.exec(`begin`)
	for range 5 {
		followers = append(followers, h.commit("a", "null", 2)...)
		want = append(want, h.commit("b", "null", 1)...)
	}
	h.exec(`commit`)
	got := h.consume(len(want))
	h.killUnrecorded(r, func() { allowRecording("") })

	h.streaming()
	h.awaitParked(12)
	h.repairAndRetry(first[0])
	want = slices.Concat(want, first, followers)
	got = append(got, h.consume(len(want)-len(got))...)
	if diff := firstDifference(got, want); diff != "" || h.last() != uint64(len(want)) {
		t.Fatalf("the stream ends at %d, want %d. %s", h.last(), len(want), diff)
	}
}

// An event that an earlier release has parked has no entry.
func TestEventsThatHoldNothing(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	h := setupBuiltInHolds(t)
	old := h.commit("a", "null", 1)
	h.exec(`update events set status = 'failed', failed_at = now(), failed_reasons = '{too large}' where id = $1`, old[0])
	h.streaming()
	h.requireNext(h.commit("a", "null", 1))
	h.requireStatus("failed", h.reject(1))
	h.requireNext(h.insert(1))
	h.requireStatus("failed", h.commit("b", badHeaders, 1))
	h.requireNext([]string{h.text(`select outbox_emit('order', 'changed', '{}', 'b')`)})
}

// A follower's row is locked when its failure is written, and again when it is released.
func TestLockedFollower(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	h := setupBuiltInHolds(t)
	r := h.streaming()
	first := h.commit("a", badHeaders, 1)
	h.awaitParked(1)
	requireLeaves(t, r)
	followers := h.commit("a", "null", 3)
	tx, err := h.connect().Begin(t.Context())
	h.must(err)
	_, err = tx.Exec(t.Context(), `select from events where id = $1 for update`, followers[1])
	h.must(err)
	h.streaming()
	h.awaitParked(3)
	h.exec(`delete from events where id = $1`, first[0])
	h.requireNext(followers[:1])
	h.passOther()
	h.must(tx.Rollback(t.Context()))
	h.requireNext(followers[1:])
	h.requireStatus("published", followers)
}

func TestLockedTableWithFollowersStopsNoOther(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupTenants(t, 2)
	b.streaming()
	insert := func(table, headers string) string {
		return guest{bundle: b.bundle}.text(`insert into ` + table + ` (aggregate_type, aggregate_id, event_type, headers, payload)
			values ('order', 'a', 'changed', ` + headers + `, '{}') returning id`)
	}
	tenant := b.schemas[1] + ".events"
	first := insert(tenant, badHeaders)
	follower := insert(tenant, "null")
	want := []string{insert("public.events", "null")}
	b.requireStream(want)

	tx, err := b.connect().Begin(t.Context())
	b.must(err)
	_, err = tx.Exec(t.Context(), `lock table `+tenant+`; delete from `+tenant+` where id = '`+first+`'`)
	b.must(err)
	want = append(want, insert("public.events", "null"))
	b.requireStatus("published", want)
	b.must(tx.Commit(t.Context()))
	b.requireStream(append(want, name(b.schemas[1], follower)))
}
