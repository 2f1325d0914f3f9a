package e2e

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// limitStream makes the stream refuse messages beyond a number; -1 lifts the limit.
func (b *bundle) limitStream(messages int64) {
	config := b.stream().CachedInfo().Config
	config.MaxMsgs = messages
	config.Discard = jetstream.DiscardNew
	_, err := b.js.UpdateStream(b.Context(), config)
	b.must(err)
}

func TestReplayOutlastsAJoiningTable(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	boardCase{}.runInEachMode(t, func(t stage) {
		const rows = 2500
		b := t.useMode(setupFresh(t.T))
		b.env["OUTBOX_TABLE"] = "events,tenant_*"
		b.publishAndStop(func() { b.insert(rows) })
		replay := b.startCommand("replay", "--all", "--yes", "--table", "events")
		replay.WaitLog("no relay reads")
		guest{bundle: b}.expect(0, "", "migrate", "TABLE=events,tenant_1")
		b.exec(`insert into tenant_1 (aggregate_type, event_type, payload) values ('order', 'created', '{}')`)
		b.streaming()
		requireEnd(t, replay, 0)
		if got := b.last(); got != 2*rows+1 {
			t.Errorf("the replay has ended with %d messages in the stream, want %d", got, 2*rows+1)
		}
	})
}

func TestReplayNoticesASlotThatWasAdvancedUnseen(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.publishAndStop(func() { b.insert(1) })
	replay := b.startCommand("replay", "--all", "--yes")
	replay.WaitLog("no relay reads")
	whileFrozen(replay, func() {
		b.exec(`select pg_replication_slot_advance($1, pg_current_wal_lsn())`, b.slot())
		b.streaming()
		b.runToEnd(0, "wait")
	})
	requireEnd(t, replay, 1, "requests may be lost")
}

func TestParkedRowOfAnotherIDColumn(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, c := range map[string]struct{ from, to, variables string }{
		"to a uuid":     {"id", "uid", "FOLLOW=rows"},
		"to an integer": {"uid", "id", "STATUS_FAILED=Bad"},
	} {
		t.Run(name, func(t *testing.T) {
			g := setupGuest(t, textbookTable+`; alter table box add uid uuid not null unique default gen_random_uuid()`, textbookVariables...)
			g.env = g.with("COLUMN_ID="+c.from, c.variables)
			g.migrate()
			g.publishAndStop(func() { g.exec(insertRefused) })
			g.env = g.with("COLUMN_ID=" + c.to)
			g.streaming()
			g.runToEnd(0, "retry", "--all")
			g.runToEnd(0, "wait")
			problems := scene{bundle: g.bundle}.statusProblems()
			i := indexOfKind(problems, problem.ParkedWithoutRow)
			if i < 0 || indexOfKind(problems, problem.ParkedRowsLost) >= 0 || indexOfKind(problems, problem.NotChecked) >= 0 {
				t.Fatalf("status has %+v", problems)
			}
			g.runStatement(problems[i].Remedy)
			g.awaitRows(0, `outbox_relay.outbox_relay_failures where id in (select `+c.from+`::text from box)`)
		})
	}
}

func TestStatusOutlastsAFailingCount(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := setupServedGuest(t)
	g.streaming()
	g.exec(`insert into box (state) values ('Done'); update box set state = 'odd';
		alter table outbox_relay.outbox_relay_failures alter failed_reasons type text`)
	requireWords(t, unwrap(g.runToEnd(0, "status")), "! the rows were not counted", "a status that the relay doesn't publish")
}

func TestStatusNamesAnOutageOnce(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	boardCase{}.runInEachMode(t, func(t stage) {
		s := causeFullStream(t)
		s.awaitStatusFromAfar(" late")
		said := s.runToEnd(0, "status")
		if !strings.HasPrefix(unwrap(said), "BLOCKED stream EVENTS is full") || strings.Count(unwrap(said), "is full") != 1 ||
			strings.Count(said, "->") != 1 || strings.Contains(said, "streaming, on this machine") {
			t.Errorf("status says:\n%s", said)
		}
		s.limitStream(-1)
		s.awaitStatusFromAfar("OK a relay is running")
	})
}

func TestStatusHasTheCauseOfAHaltOnAnyMachine(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.streaming("ON_FATAL=wait", "ON_REJECT=halt")
	id := b.reject(1)[0]
	requireWords(t, b.awaitStatusFromAfar("a relay that can't start reports"), "outbox-relay park "+id)
	b.runToEnd(0, "doctor")
}

// Commands search only the rows with the highest ids.
func TestOldRowWithAnUnknownStatusStaysInStatus(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	g := setupGuest(t, strings.Replace(textbookTable, "serial primary key", "uuid primary key default gen_random_uuid()", 1), textbookVariables...)
	g.exec(`insert into box (state) select 'Done' from generate_series(1, 10000); insert into box (id, state) values (repeat('0', 32)::uuid, 'odd')`)
	g.migrate()
	g.streaming()
	g.runToEnd(0, "wait")
	g.acceptGaps(g.awaitStatusFromAfar("a backfill has skipped rows with an unknown status"))
	g.requireNothingWrong()
}

func TestGapOfAPlannedMoveCanBeAcceptedBeforeTheStart(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.publishAndStop(func() {
		b.insert(1)
		b.emitMany(1)
	})
	b.dropSlot()
	b.exec(`update outbox_relay_checkpoints set system_identifier = '1'`) // as after pg_upgrade
	b.runToEnd(0, "adopt", "--yes", "--wait", "1s")
	said := b.awaitStatusFromAfar("events may be lost")
	requireWords(t, said, "nothing is lost if the application was stopped")
	b.acceptGaps(said)
	b.streaming()
	b.requireNothingWrong()
}
