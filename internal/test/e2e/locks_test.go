package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// holdNamedLock is holdOpen that also returns the words by which a command must name the holder.
func (b *bundle) holdNamedLock(sql string) (holder string, release func(string)) {
	release = b.holdOpen(`set local application_name = 'upkeep'; ` + sql)
	return b.text(`select 'process ' || pid || ' ' from pg_stat_activity where application_name = 'upkeep' and datname = current_database()`), release
}

// unwrap undoes the line breaks of a command's output.
func unwrap(text string) string { return strings.Join(strings.Fields(text), " ") }

func TestLongLockThatDelaysOnlyMarks(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const buildIndex = `create index on events (event_type)`
	const indexLock = `"events" is locked (ShareLock)`
	tests := map[string]func(*testing.T){}
	for name, c := range map[string]struct{ mode, variables, lock, says string }{
		"mark":           {mode: "own", lock: buildIndex, says: indexLock},
		"delete":         {mode: "any", variables: "AFTER_PUBLISH=delete", lock: buildIndex, says: indexLock},
		"rows":           {mode: "own", variables: "FOLLOW=rows PUBLISH_PENDING=true ON_FATAL=wait", lock: buildIndex, says: indexLock},
		"rewrite":        {mode: "own", lock: `lock table events`, says: `"events" is locked (AccessExclusiveLock)`},
		"several tables": {mode: "any", variables: "TABLE=events,second", lock: buildIndex, says: indexLock},
		"checkpoint": {mode: "own", variables: "TABLE=events,second", lock: `lock outbox_relay_checkpoints in share mode`,
			says: `"outbox_relay_checkpoints" is locked (ShareLock)`},
	} {
		tests[name] = func(t *testing.T) {
			b := stage{t, c.mode}.useMode(setupAlone(t, nil)) // the open transaction would hold up the new slots of other tests
			b.env = b.with(strings.Fields(c.variables)...)
			b.runToEnd(0, "migrate")
			r := b.streaming()
			b.runToEnd(0, "wait")
			var ids []string
			var holder string
			var release func(string)
			whileFrozen(r, func() {
				ids = b.insert(1)
				holder, release = b.holdNamedLock(c.lock)
			})
			b.requireStream(ids)
			waiting := b.startCommand("wait")
			time.Sleep(65 * time.Second) // an absence shows only with time, and a stall takes a minute
			named := c.says + " by " + holder
			if probes := b.fetchBody("/healthz") + b.fetchBody("/readyz"); probes != "ok\nstreaming\n" {
				t.Errorf("the probes say:\n%s", probes)
			}
			requireWords(t, b.fetchBody("/readyz?verbose"), named)
			if !strings.Contains(b.fetchBody("/metrics"), "\noutbox_relay_slot_retained_bytes ") {
				t.Error("the alerts on WAL lack their metric")
			}
			requireWords(t, waiting.Logs(), named)
			for _, address := range []string{"", b.env["OUTBOX_HTTP_ADDR"]} {
				said := unwrap(guest{bundle: b}.expect(0, "", "status", "HTTP_ADDR="+address))
				if !strings.Contains(said, named) || strings.HasPrefix(said, "BLOCKED") || strings.Contains(said, " late ") || strings.Count(said, "->") != 1 {
					t.Errorf("status says: %s", said)
				}
			}
			requireWords(t, unwrap(b.runToEnd(0, "doctor")), named)
			release("")
			requireEnd(t, waiting, 0)
			b.requireNothingWrong()
			b.requireStream(ids)
			if lost := b.metric("outbox_relay_sessions_lost_total"); lost > 0 {
				t.Errorf("%v sessions have ended", lost)
			}
		}
	}
	runSideBySide(t, tests)
}

// An event after a parked one waits until that is recorded.
func TestEventsBehindALockAreLate(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupAlone(t, nil)
	r := b.streaming()
	whileFrozen(r, func() {
		b.reject(1)
		b.insert(1)
		b.holdOpen(`create index on events (event_type)`)
	})
	testenv.Eventually(t, "the report", func() bool { return b.isRaised(problem.Late) })
	requireWords(t, b.awaitStatusFromAfar("LATE"), `LATE table "public"."events" is locked (ShareLock)`, "As a result, events are ")
	requireWords(t, b.fetchBody("/healthz"), "ok\n")
}

// Rows from the table wait until all earlier events are marked. The slot isn't read meanwhile, but the walsender is not at fault.
func TestRowsFromTheTableBehindALockAreLate(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	tests := map[string]func(*testing.T){}
	for follow, request := range map[string]string{
		"rows":    `update events set status = 'pending', published_at = null where id = $1`,
		"inserts": `select outbox_retry($1)`,
	} {
		tests[follow] = func(t *testing.T) {
			b := setupAlone(t, nil)
			b.env = b.with("FOLLOW="+follow, "PUBLISH_PENDING="+fmt.Sprint(follow == "rows"))
			r := b.streaming()
			ids := b.reject(1)
			b.requireStatus("failed", ids)
			whileFrozen(r, func() {
				b.insert(1)
				b.exec(request, ids[0])
				b.holdOpen(`create index on events (event_type)`)
				b.exec(`create table other (n int)`)
			})
			testenv.Eventually(t, "a report of unread WAL", func() bool {
				b.exec(`insert into other values (1)`)
				return strings.Contains(b.fetchBody("/readyz?verbose"), "behind in WAL")
			})
			requireWords(t, b.awaitStatusFromAfar("behind in WAL"), `LATE table "public"."events" is locked (ShareLock)`)
		}
	}
	runSideBySide(t, tests)
}

func TestEveryCommandNamesTheLock(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupAlone(t, nil)
	var id string
	b.publishAndStop(func() { id = b.insert(1)[0] })
	holder, _ := b.holdNamedLock(`lock table events, outbox_relay_checkpoints`)
	tests := map[string]func(*testing.T){}
	for _, command := range []string{"run", "status", "doctor", "wait", "verify", "show " + id, "retry --all", "park " + id, "replay --all --yes",
		"adopt --yes", "drop " + b.slot()} {
		words := strings.Fields(command)
		tests[words[0]] = func(t *testing.T) {
			process := testenv.StartRelay(t, b.env, words...)
			testenv.EventuallyWithin(t, time.Minute, "the lock's holder", func() bool {
				return strings.Contains(unwrap(process.Logs()), "is locked (AccessExclusiveLock) by "+holder)
			})
		}
	}
	runSideBySide(t, tests)
}

func TestStatusNamesOnlyLocksThatBlockTheRelay(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupAlone(t, nil)
	b.streaming()
	b.exec(`create table other (id int)`)
	reader, _ := b.holdNamedLock(`lock other; lock events in share update exclusive mode; select from events, outbox_relay_checkpoints`)
	b.requireNothingWrong()

	// A migration that waits for that transaction blocks all others.
	migration := b.connect().PgConn()
	migration.Exec(t.Context(), `alter table events add note text`)
	requireWords(t, b.awaitStatusFromAfar("has requested a lock"),
		fmt.Sprintf("because process %d ", migration.PID()), "(AccessExclusiveLock) and waits for "+reader)
}
