package e2e

import (
	"testing"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// setupTally gives each table a trigger that counts the marks in one row.
func setupTally(t *testing.T, shape, timing string, variables ...string) followed {
	f := setupFollowed(t, shape, append(variables, "COLUMN_DUE_AT=")...)
	f.exec(`create table tally as select 0 as marks;
		create function count_mark() returns trigger language plpgsql security definer
			as $$ begin update public.tally set marks = marks + 1; return null; end $$`)
	for table := range map[string]bool{"box": true, f.table: true} {
		f.exec(`create constraint trigger count_mark after update or delete on ` + table + ` ` + timing + ` for each row execute function count_mark()`)
	}
	return f
}

func TestCheckpointAdvancesWhileATriggerWaitsForARow(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "inserts")
	t.Parallel()
	for name, c := range map[string]struct{ shape, timing, variable string }{
		"inserts":                   {"time", "", "FOLLOW=inserts"},
		"rows":                      {"time", "", "FOLLOW=rows"},
		"delete":                    {"delete", "", "FOLLOW=inserts"},
		"two tables":                {"second table", "", "FOLLOW=rows"},
		"two tables, at the commit": {"second table", "initially deferred", "FOLLOW=inserts"},
	} {
		t.Run(name, func(t *testing.T) {
			f := setupTally(t, c.shape, c.timing, c.variable)
			r := f.streaming()
			release := f.holdOpen(`select from tally for update`)
			f.run(`insert into box (id, payload) values (1, 'a'); insert into {} (id, payload) values (2, 'b')`)
			f.awaitRows(1, "outbox_relay.outbox_relay_checkpoints where stream_sequence = 2")
			testenv.Eventually(t, "the problem", func() bool { return f.isRaised(problem.TableUnavailable) })
			r.WaitLog("function public.count_mark()")

			// The next relay begins with the leftovers, which must not hold it up either.
			r.Kill()
			f.streaming()
			f.run(`insert into {} (id, payload) values (3, 'c')`)
			f.awaitRows(1, "outbox_relay.outbox_relay_checkpoints where stream_sequence = 3")

			release("")
			f.awaitRows(1, "tally where marks = 3")
			f.requirePayloads("a", "b", "c")
			testenv.Eventually(t, "the problem's end", func() bool { return !f.isRaised(problem.TableUnavailable) })
		})
	}
}

// After a lost slot, the start itself marks the rows whose messages it finds.
func TestStartDoesNotWaitForATriggersRow(t *testing.T) {
	testenv.Full(t)
	f := setupTally(t, "time", "", "FOLLOW=inserts")
	f.crashWithUnrecorded(`insert into {} (id, payload) values (1, 'a')`, 1)
	f.dropSlot()
	release := f.holdOpen(`select from tally for update`)
	f.start()
	f.awaitRows(1, "outbox_relay.outbox_relay_leftovers")
	release("")
	f.awaitRows(1, "tally where marks = 1")
	f.requirePayloads("a")
}
