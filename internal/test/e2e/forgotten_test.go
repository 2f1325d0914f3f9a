package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func TestStartWithoutVariablesAfterAny(t *testing.T) {
	testenv.Full(t)
	const refusal = "OUTBOX_ENV_FILE"
	for _, choice := range []string{"STREAM_MODE=own", "STREAM=EVENTS", "SUBJECT=events.{event_type}.{aggregate_type}", "TABLE=events"} {
		t.Run(choice, func(t *testing.T) {
			g := guest{bundle: setupVerdict(t, testenv.NATSOptions{})}
			g.declareStream(jetstream.StreamConfig{Name: "SHOP", Subjects: []string{"shop.>"}})
			r := g.streaming("STREAM_MODE=any", "SUBJECT=shop.{event_type}")
			g.requireStatus("published", g.insert(1))
			spare := g.start("HTTP_ADDR=")
			spare.WaitLog(refusal)
			requireLeaves(t, r)
			requireEnd(t, spare, 1, refusal)
			ids := g.insert(2)
			_, remedy, _ := strings.Cut(g.expect(1, refusal, "run"), refusal)
			requireWords(t, remedy, "OUTBOX_STREAM_MODE=own")
			g.expect(1, refusal, "doctor")
			g.expect(0, refusal, "status")
			g.requireStatus("pending", ids)

			g.expect(0, "", "doctor", choice)
			g.streaming(choice)
			g.requireStream(ids)
		})
	}
}

func TestCommandsRefuseTheTableOfAnotherSlot(t *testing.T) {
	testenv.CI(t)
	g := guest{bundle: setupVerdict(t, testenv.NATSOptions{})}
	billsSlot := "SLOT=" + g.slot() + "_bills"
	bills := []string{billsSlot, "TABLE=bills,tenant_*", "PUBLICATION=bills", "STREAM=BILLS", "SUBJECT=bills.{event_type}"}
	withBills := func(change string) []string { return append(slices.Clone(bills), change) }
	g.expect(0, "", "migrate", bills...)
	requireLeaves(t, g.streaming(bills...))
	g.expect(1, "OUTBOX_SLOT", "retry --all", billsSlot) // no relay has had the default table yet
	var ids []string
	g.publishAndStop(func() { ids = g.insert(2) })
	ids = append(ids, g.insert(1)...)
	for _, command := range []string{"replay --all --yes", "retry --all", "retry " + ids[0], "park " + ids[2], "park --gone 1", "verify --repair --yes"} {
		g.expect(1, "belongs to slot "+g.slot(), command, billsSlot)
	}
	g.expect(1, "OUTBOX_ENV_FILE", "retry --all", "TABLE=bills")

	const restore = `update outbox_relay_checkpoints set facts = facts || '{"database": "another"}'`
	g.expect(0, "", "migrate", withBills("TABLE=bills,tenant_1")...)
	for _, c := range []struct{ sql, tables string }{
		{"", "bills,tenant_*"},
		{"", "tenant_1"},
		{`alter table bills rename to invoices`, "invoices"},
		{restore, "invoices"},
		{`alter table invoices rename to bills`, "bills"},
	} {
		g.exec(c.sql)
		g.expect(0, "0  in all", "replay --all --yes", withBills("TABLE="+c.tables)...)
	}
	g.expect(1, "belongs to slot", "retry --all", billsSlot)
	g.streaming()
	g.requireStream(ids)
}

// adopt has neither the relay's OUTBOX_AFTER_PUBLISH nor its OUTBOX_BACKFILL. Row 2 comes before it, and row 3 before the next start.
func TestStartOverKeepsItsDecision(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "own mark stay unpublished")
	t.Parallel()
	const dropSlot = `select pg_drop_replication_slot(slot) from outbox_relay.outbox_relay_checkpoints`
	const dropCheckpoint = `delete from outbox_relay.outbox_relay_checkpoints`
	for _, c := range []struct{ after, loss, adopt, start, says, ids string }{
		{"keep", dropSlot, "false", "", "stay unpublished", "1 3 4"},
		{"mark", dropSlot, "false", "", "stay unpublished", "1 3 4"},
		{"delete", "", "false", "true", "LOST FOR GOOD", "1 3 4"},
		{"keep", dropCheckpoint, "false", "", "stay unpublished", "1 3 4"},
		{"keep", dropSlot, "", "false", "ALL ROWS AGAIN", "1 4"},
		{"mark", dropSlot, "", "false", "every pending row", "1 4"},
	} {
		for _, mode := range []string{"own", "any"} {
			t.Run(fmt.Sprint(mode, " ", c.after, " ", c.says), func(t *testing.T) {
				const insert = `insert into box default values`
				g := setupTextbook(t, "", "AFTER_PUBLISH="+c.after)
				stage{mode: mode}.useMode(g.bundle)
				g.migrate()
				g.publishAndStop(func() { g.exec(insert) })
				g.exec(insert)
				g.exec(c.loss)
				g.expect(0, c.says, "adopt --start-over --yes", "AFTER_PUBLISH=", "BACKFILL="+c.adopt)
				g.exec(insert)
				g.streaming("BACKFILL=" + c.start).Kill()
				g.exec(insert)
				g.streaming("BACKFILL=" + c.start)
				g.requireIDs(c.ids)
				g.expect(0, "missed", "status")
				if mode == "own" {
					g.expect(0, "No findings", "verify --repair --all --yes", g.asOwner())
					if n := int(g.last()); n != 4 {
						t.Errorf("after the repair, the stream has %d messages", n)
					}
				}
			})
		}
	}
}

func TestStartOverWithoutTheRelaysTablesOrFollow(t *testing.T) {
	testenv.Full(t)
	for variable, c := range map[string]struct{ says, status string }{
		"TABLE=events,bills": {"stay unpublished", "pending"},
		"FOLLOW=rows":        {"with OUTBOX_FOLLOW=rows, it publishes", "published"},
	} {
		t.Run(variable, func(t *testing.T) {
			g := guest{bundle: setupVerdict(t, testenv.NATSOptions{})}
			g.expect(0, "", "migrate", variable)
			requireLeaves(t, g.streaming(variable))
			g.awaitFreeSlot()
			missed := g.insert(1)
			g.expect(0, c.says, "adopt --start-over --yes", "BACKFILL=false")
			g.streaming(variable)
			g.requireStatus("published", g.insert(1))
			g.requireStatus(c.status, missed)
		})
	}
}

func TestRollbackToAnOldStreamWarns(t *testing.T) {
	testenv.Full(t)
	const warning = "events went to SHOP"
	g := guest{bundle: setupVerdict(t, testenv.NATSOptions{})}
	requireLeaves(t, g.streaming())
	g.declareStream(jetstream.StreamConfig{Name: "SHOP", Subjects: []string{"shop.>"}})
	r := g.streaming("STREAM_MODE=any", "SUBJECT=shop.{event_type}")
	g.requireStatus("published", g.insert(1))
	requireLeaves(t, r)
	g.expect(0, warning, "doctor --json")
	requireWords(t, g.streaming().Logs(), warning)
	g.requireStream(g.insert(1))
}
