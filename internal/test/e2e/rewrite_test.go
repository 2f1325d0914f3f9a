package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

// rewrite gives every row of a table a new xmin, in the newest way that the server has. The table must have an integer column n.
func (b *bundle) rewrite(table string) {
	b.Helper()
	if b.cluster.Version() >= 19 {
		b.exec(`repack (concurrently) ` + table)
		return
	}
	b.exec(`alter table ` + table + ` alter n type int using n + 0`)
}

const createRewritable = `create table box (id serial primary key, n int, meta jsonb, payload text, made timestamptz default now(), sent timestamptz)`

// setupLeftOutRows returns a running relay that has left out the rows 1 and 2, and has published the row 3.
func setupLeftOutRows(t *testing.T, variables ...string) (guest, *testenv.Relay) {
	t.Parallel()
	g := setupGuest(t, createRewritable+`; insert into box (n) values (1), (2)`, append(variables, "COLUMN_PUBLISHED_AT=sent", "BACKFILL=false")...)
	g.migrate()
	r := g.streaming()
	g.exec(`insert into box default values`)
	g.expect(0, "", "wait")
	return g, r
}

func TestLeftOutRowsStaySoAfterARewrite(t *testing.T) {
	testenv.Full(t)
	g, _ := setupLeftOutRows(t, "COLUMN_CREATED_AT=made")
	g.rewrite("box")
	g.exec(`grant select on box to public`) // this and the vacuum replace the table's row in pg_class
	g.exec(`vacuum full box`)
	g.requireNothingWrong()
	g.expect(0, "and 0 rows not judged", "verify --repair --all --dry-run", g.asOwner())

	// A newer row is set back before a rewrite, and an old one is written after it.
	g.exec(`update box set sent = null where id = 3`)
	g.rewrite("box")
	g.exec(`update box set n = 0 where id = 1`)
	g.expect(1, "replay --yes --id 1 --id 3`", "wait")

	// A migration that rewrites nothing hides no update.
	g.exec(`alter table box add column note text; update box set sent = null where id = 2`)
	g.expect(1, "3 rows are pending", "wait")
}

func TestRewrittenRowsOfUnknownAgeAreReported(t *testing.T) {
	testenv.CI(t)
	g, _ := setupLeftOutRows(t)
	g.rewrite("box")
	requireWords(t, g.expect(1, "2 rows are pending", "wait"), "may be old rows that OUTBOX_BACKFILL=false has left out")
}

func TestRewriteDoesNotHideKeptRowsThatAreWanted(t *testing.T) {
	testenv.CI(t)
	g, r := setupLeftOutRows(t, "AFTER_PUBLISH=keep")
	requireLeaves(t, r)
	g.rewrite("box")
	g.env = g.with("BACKFILL=true")
	g.streaming()
	g.expect(0, "that an earlier start has left out", "status --json")
}

// A backfill publishes a new row that has the id of a parked one. A table's new file alone doesn't show that the row is new.
func TestParkedRowStaysParkedAfterARewrite(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "rewritten, then vacuumed")
	t.Parallel()
	const correct = `update box set meta = null where id = 1`
	for name, change := range map[string]func(guest){
		"corrected, then rewritten": func(g guest) {
			g.exec(correct)
			g.rewrite("box")
		},
		"rewritten, then all rows updated": func(g guest) {
			g.rewrite("box")
			g.exec(`update box set meta = null`)
		},
		"rewritten, then vacuumed": func(g guest) {
			g.exec(correct)
			g.rewrite("box")
			g.exec(`vacuum full box`)
		},
		"vacuumed, then corrected": func(g guest) {
			g.exec(`vacuum full box`)
			g.exec(correct)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := setupGuest(t, createRewritable, "COLUMN_HEADERS=meta", "COLUMN_PUBLISHED_AT=sent")
			g.migrate()
			r := g.streaming()
			g.exec(`insert into box (meta) values (` + badHeaders + `), (null)`)
			g.awaitRows(1, "box where sent is not null")
			requireLeaves(t, r)
			g.dropSlot()
			change(g)
			g.exec(`insert into box default values`)
			g.streaming()
			g.requireIDs("2 3")
			g.expect(0, "1 row is parked", "status --json")
		})
	}
}

// The rows were published elsewhere before their partition was attached, so verify must not offer to send them.
func TestRewrittenRowsOfAnAttachedPartitionAreNotMissing(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	g := setupGuest(t, createRewritable+` partition by range (id); create table box_low partition of box for values from (0) to (100)`,
		"COLUMN_PUBLISHED_AT=sent", "COLUMN_CREATED_AT=made")
	g.migrate()
	g.streaming()
	g.exec(`insert into box default values; create table box_high (like box including all)`)
	g.exec(`insert into box_high (id, sent) values (100, clock_timestamp())`)
	g.exec(`alter table box attach partition box_high for values from (100) to (200)`)
	g.expect(0, "", "wait")
	g.expect(0, "No findings", "verify")
	g.exec(`alter table box alter n type bigint`)
	g.expect(0, "No findings", "verify")
}

func TestRewriteDoesNotHideARequeuedRow(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, c := range map[string]struct{ leftOut, says string }{
		"no row was left out":      {says: "only inserts are published"},
		"a newer row was left out": {leftOut: `insert into box default values`, says: "check first which of them are old"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			g := setupGuest(t, createRewritable+`; insert into box (made, sent) values (now() - interval '30 days', now());`+c.leftOut,
				"COLUMN_CREATED_AT=made", "COLUMN_PUBLISHED_AT=sent", "BACKFILL=false")
			g.migrate()
			requireLeaves(t, g.streaming())
			g.exec(`update box set sent = null where id = 1`)
			g.rewrite("box")
			g.streaming()
			requireWords(t, g.expect(1, "replay --yes --id 1`", "wait"), c.says)
		})
	}
}
