package e2e

// This file tests that the commands which work on many rows cost ten times as much for ten times as many.

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

func TestCostFollowsTheRowsOfACommand(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	cluster := startMeteredPostgres(t)
	const table = `create table box (id uuid primary key default gen_random_uuid(), seq bigserial, meta jsonb, payload jsonb not null default '{}',
		sent timestamptz) with (fillfactor = 20)`
	for _, planMode := range []string{"auto", "force_generic_plan"} {
		measureAt := func(rows int) map[string]cost {
			m := setupMetered(t, cluster, table, "COLUMN_HEADERS=meta", "COLUMN_PUBLISHED_AT=sent", "COLUMN_ORDER=seq")
			m.exec(`alter database ` + m.database() + ` set plan_cache_mode = ` + planMode)
			m.migrate()
			costs := map[string]cost{}
			run := func(command string) {
				costs[command] = m.measureRole(m.sql.Config().User, "box", func() { m.expect(0, "", command, m.asOwner()) })
			}
			m.publishAndStop(func() { m.exec(`insert into box (meta) select '{"ce-id": "no"}' from generate_series(1, $1)`, rows) })
			m.exec(`update box set meta = null`)
			m.exec(`vacuum analyze`)
			run("status")
			run("retry --all")
			m.streaming()
			m.awaitRows(0, `box where sent is null`)
			m.exec(`vacuum analyze`)
			run("verify")
			run("replay --all --yes")
			return costs
		}
		small := measureAt(2000)
		for command, large := range measureAt(20_000) {
			if large.buffers > 16*small[command].buffers {
				t.Errorf("%s with %s: from %d to %d buffers with ten times the rows:\n%s", command, planMode, small[command].buffers, large.buffers, large.statements)
			}
		}
	}
}
