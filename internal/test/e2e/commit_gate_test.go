package e2e

import (
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

const startStandby = "start the missing standby"

// setupAbsentStandby returns an idle relay's database, which has published one event. Its synchronous standby has just stopped.
func setupAbsentStandby(t *testing.T, variables ...string) (*bundle, *pgserver.Cluster) {
	b, standby := setupStoppedStandby(t)
	b.env = b.with(variables...)
	if b.env["OUTBOX_STREAM_MODE"] == "any" {
		b.useAnyStream(orderStream)
	}
	b.must(standby.Restart(t.Context()))
	b.setStandbyNames("replica")
	b.streaming()
	b.requireCommitAndConfirm()
	b.runToEnd(0, "wait")
	b.must(standby.Stop(t.Context(), pgserver.Fast))
	return b, standby
}

// requireHeldForStandby requires that the stream gets its second message only once the standby is back, and that status says why.
func (b *bundle) requireHeldForStandby(standby *pgserver.Cluster) {
	b.Helper()
	testenv.Eventually(b, "status to name the standbys", func() bool {
		if b.last() > 1 {
			b.Fatal("the stream has an event that the standby lacks")
		}
		return strings.Contains(strings.Join(strings.Fields(b.runToEnd(0, "status")), " "), startStandby)
	})
	b.awaitStatusFromAfar(startStandby)
	b.requireCount(1, 1)
	b.must(standby.Restart(b.Context()))
	testenv.Eventually(b, "the event", func() bool { return b.last() == 2 })
	b.runToEnd(0, "wait")
	b.requireCount(2, 2)
	testenv.Eventually(b, "the problem to end", func() bool { return b.metric(`outbox_relay_trouble{reason="invisible"}`) == 0 })
}

func commitLocally(sql string) func(*bundle) {
	return func(b *bundle) { b.exec(`begin; set local synchronous_commit = local; ` + sql + `; commit`) }
}

// commitAndCancelWaits makes a commit visible that no standby has. It cancels the relay's own wait, too.
func commitAndCancelWaits(b *bundle) {
	hasCommitted := b.beginCommit()
	const cancel = `select count(pg_cancel_backend(pid)) from pg_stat_activity where wait_event = 'SyncRep' and application_name `
	testenv.Eventually(b, "the application's commit", func() bool {
		b.exec(cancel + `not like 'outbox-relay%'`)
		return hasCommitted()
	})
	testenv.Eventually(b, "the relay's commit", func() bool { return b.count(cancel+`= 'outbox-relay commits'`) == 1 })
}

func TestEventWaitsForTheSynchronousStandby(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "cancelled wait")
	t.Parallel()
	const insert = `insert into events (aggregate_type, event_type, payload) values ('order', 'created', '{}')`
	for name, c := range map[string]struct {
		variables string
		commit    func(*bundle)
	}{
		"waiting commit": {commit: func(b *bundle) { b.beginCommit() }},
		"cancelled wait": {commit: commitAndCancelWaits},
		"local commit":   {commit: commitLocally(insert)},
		"emit":           {commit: commitLocally(`select outbox_emit('order', 'created', '{}')`)},
		"any":            {variables: "STREAM_MODE=any", commit: commitLocally(insert)},
		"rows":           {variables: "FOLLOW=rows", commit: commitLocally(insert)},
		"sweep":          {variables: "FOLLOW=rows", commit: commitLocally(`update events set status = 'pending', payload = '[]'`)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b, standby := setupAbsentStandby(t, strings.Fields(c.variables)...)
			c.commit(b)
			b.requireHeldForStandby(standby)
		})
	}
}

// A proxy or idle_session_timeout can close the gate's connection on a quiet database.
func TestGateConnectsAgainWithinItsSession(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupFresh(t)
	r := b.streaming()
	ids := b.insert(1)
	b.requireRecorded(ids)
	closed := b.count(`select count(pg_terminate_backend(pid, 10000)) from pg_stat_activity
		where application_name = 'outbox-relay commits' and datname = current_database()`)
	b.requireStream(append(ids, b.insert(1)...))
	if sessions := strings.Count(r.Logs(), "msg=streaming"); closed != 1 || sessions != 1 {
		t.Errorf("after %d closed connections, the relay has had %d sessions", closed, sessions)
	}
}
