package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// These tests are for the faults that the fault suite doesn't cover with OUTBOX_STREAM_MODE=any.

func TestAnyStreamRepeatsAfterTheDuplicateWindow(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{Subjects: []string{"events.>", "probe"}, Duplicates: 100 * time.Millisecond})
	ids := b.crashAfter(b.streaming(), 3)
	// Once the stream has stored a later id twice, it has forgotten the events' ids, too.
	testenv.Eventually(t, "the end of the duplicate window", func() bool {
		ack, err := b.js.Publish(t.Context(), "probe", nil, jetstream.WithMsgID("probe"))
		b.must(err)
		return ack.Sequence == uint64(len(ids))+2
	})
	b.must(b.stream().Purge(t.Context()))
	b.streaming()
	b.requireStatus("published", ids)
	b.requireStream(ids)
}

func TestAnyStreamRepeatsNoRemovedMessage(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy, Duplicates: time.Hour})
	ids := b.crashAfter(b.streaming(), 3)
	b.must(b.stream().DeleteMsg(t.Context(), 3))
	b.consume(1)
	b.streaming()
	b.requireStatus("published", ids)
	if last := b.last(); last != 3 {
		t.Errorf("the stream's last sequence is %d, want 3", last)
	}
}

func TestAnyStreamAfterALostSlot(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{})
	unmarked := b.crashAfter(b.streaming(), 3)
	b.must(b.stream().Purge(t.Context()))
	b.dropSlot()
	missed := b.insert(2)
	requireEnd(t, b.start("AFTER_PUBLISH=keep"), 1, "is gone", "adopt --start-over")
	b.streaming()
	b.requireStatus("published", slices.Concat(unmarked, missed))
	b.requireStream(slices.Concat(unmarked, missed))
}

func TestAnyStreamStopsAtFaultsOfTheDatabase(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for says, statement := range map[string]string{
		"has no column payload": `alter table events rename column payload to other`,
		"has no checkpoint":     `delete from outbox_relay_checkpoints`,
		"old primary":           `update outbox_relay_checkpoints set timeline = timeline + 1`,
	} {
		t.Run(says, func(t *testing.T) {
			b := setupAny(t, jetstream.StreamConfig{})
			b.pastRun(1)
			b.exec(statement)
			requireEnd(t, b.start(), 1, says)
		})
	}
}

func TestAnyStreamPublishesDeferredEvents(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{})
	withoutSlot := b.emitMany(2)
	b.streaming()
	b.requireStream(withoutSlot)
	b.exec(`truncate outbox_relay_secret`)
	withoutSecret := b.emitMany(2)
	b.requireStream(slices.Concat(withoutSlot, withoutSecret))
}

func TestAnyStreamMarksALockedRowLater(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{})
	earlier := b.pastRun(1)
	locked := b.insert(1)
	tx, err := b.connect().Begin(t.Context())
	b.must(err)
	_, err = tx.Exec(t.Context(), `select from events where id = $1 for update`, locked[0])
	b.must(err)
	b.streaming()
	later := b.insert(2)
	b.requireStatus("published", later)
	b.must(tx.Commit(t.Context()))
	b.requireStatus("published", locked)
	b.requireStream(slices.Concat(earlier, locked, later))
}

func TestAnyStreamParksAnIllegalHeader(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{})
	b.streaming()
	b.requireFailed(b.insertRow(`'{"Nats-Msg-Id": "mine"}'`, `'1'`), "is reserved")
	b.requireStream(b.insert(1))
}

func TestAnyStreamStoresAReusedID(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{Duplicates: time.Hour})
	b.streaming()
	b.exec(`alter table events disable trigger on_events_create`)
	for range 2 {
		b.insertAs("twice", `1`)
		b.requireStatus("published", []string{"twice"})
		b.exec(`delete from events where id = 'twice'`)
	}
	b.requireStream([]string{"twice", "twice"})
}

// The clone is a restored snapshot, so its event has the id of the original's second one. It starts while the original's relay is down.
func TestAnyStreamGetsTheEventsOfAClone(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupSerial(t, testenv.OwnPostgres(t, nil))
	b.useAnyStream(jetstream.StreamConfig{})
	r := b.streaming()
	b.insertAndWait("first")
	clone := b.startCopy(b.takeSnapshot(""))
	b.insertAndWait("production")
	r.Terminate()
	clone.streaming()
	clone.insertAndWait("staging")
	b.streaming()
	b.insertAndWait("last")
	b.requireContents("1=first", "2=production", "2=staging", "3=last")
}

// subscribeToEvents receives each copy that the relay sends, stored or not.
func (b *bundle) subscribeToEvents() *nats.Subscription {
	b.Helper()
	copies, err := b.nc.SubscribeSync("events.>")
	b.must(err)
	b.must(b.nc.Flush())
	return copies
}

func (b *bundle) nextCopy(copies *nats.Subscription) *nats.Msg {
	b.Helper()
	m, err := copies.NextMsg(3 * time.Minute)
	b.must(err)
	return m
}

const terminateRelayBackends = `select pg_terminate_backend(pid) from pg_stat_activity where usename = 'relay' and datname = current_database()`

// The frozen relay has events that it hasn't recorded, and others that it hasn't read from its socket.
func TestAnyStreamResumesAfterATakeover(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{Duplicates: time.Hour})
	first := b.streaming()
	release := b.holdRecording()
	ids := b.insert(3)
	b.requireStream(ids)
	first.Freeze()
	ids = append(ids, b.insert(3)...)
	end := b.text(`select pg_current_wal_flush_lsn()::text`)
	testenv.Eventually(t, "Postgres to send the events", func() bool {
		return b.count(`select count(*) from pg_stat_replication join pg_replication_slots on pid = active_pid
			where slot_name = $1 and sent_lsn < $2::pg_lsn`, b.slot(), end) == 0
	})
	// This saves the wait for Postgres's timeouts.
	b.exec(terminateRelayBackends)
	b.awaitFreeSlot()
	release()
	second := b.streaming("HTTP_ADDR=")
	ids = append(ids, b.insert(3)...)
	b.requireStatus("published", ids)
	first.Thaw()
	first.WaitLog("standing by")
	requireLeaves(t, second)
	ids = append(ids, b.insert(1)...)
	b.requireStatus("published", ids)
	b.requireStream(ids)
}

// The test plays a slow network: it keeps a copy from a relay that is then killed, and delivers it after a newer event.
func TestAnyStreamGetsALateCopy(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t)
	copies := b.subscribeToEvents()
	r := b.streaming()
	ids := b.insert(1)
	late := b.nextCopy(copies)
	r.Kill()
	b.declareStream(jetstream.StreamConfig{Duplicates: time.Hour})
	b.streaming()
	ids = append(ids, b.insert(1)...)
	b.requireStatus("published", ids)
	_, err := b.js.PublishMsg(t.Context(), &nats.Msg{Subject: late.Subject, Header: late.Header, Data: late.Data})
	b.must(err)
	b.requireStream(append(ids, b.insert(1)...))
}

func TestAnyStreamSendsARowThatChangesBeforeItsMark(t *testing.T) {
	testenv.CI(t)
	f := setupFollowed(t, "time")
	f.useAnyStream(jetstream.StreamConfig{Duplicates: time.Hour})
	r := f.streaming()
	release := f.holdRecording()
	f.run(`insert into {} (id, payload) values (1, 'a'), (2, 'same')`)
	testenv.Eventually(t, "2 messages", func() bool { return f.last() == 2 })
	f.run(`update {} set payload = 'b' where id = 1; update {} set payload = payload where id = 2`)
	release()
	f.requirePayloads("a", "same", "b")

	release = f.holdRecording()
	f.run(`insert into {} (id, payload) values (3, 'c')`)
	testenv.Eventually(t, "4 messages", func() bool { return f.last() == 4 })
	f.killUnrecorded(r, release)
	f.run(`update {} set payload = 'd' where id = 3`)
	f.streaming()
	f.requirePayloads("a", "same", "b", "c", "d")
}

func TestAnyStreamWithFaultyTables(t *testing.T) {
	testenv.Full(t)
	b := setupOwnTenants(t)
	b.useAnyStream(jetstream.StreamConfig{Duplicates: time.Hour})
	testFaultyTables(b)
}

func TestAnyStreamWaitsForAPrivilegeOrLogin(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupOn(t, testenv.SeasonedPostgres(t, nil), testenv.NATSOptions{})
	b.useAnyStream(jetstream.StreamConfig{Duplicates: time.Hour})
	r := b.streaming()
	// A missing privilege stops a relay that has recorded nothing yet. The second mark shows that the first round has ended.
	b.requireStatus("published", b.insert(1))
	b.requireStatus("published", b.insert(1))
	for _, c := range []struct{ revoke, grant, says string }{
		{`revoke update on outbox_relay_checkpoints from relay`, `grant update on outbox_relay_checkpoints to relay`, "SQLSTATE 42501"},
		{`alter role relay nologin`, `alter role relay login`, "SQLSTATE 28000"},
	} {
		b.exec(c.revoke)
		b.exec(terminateRelayBackends)
		ids := b.insert(1)
		r.WaitLog(c.says)
		b.exec(c.grant)
		b.requireStatus("published", ids)
	}
	b.requireStream(b.ids())
	requireLeaves(t, r)
	b.exec(`alter role relay nologin`)
	requireEnd(t, b.start(), 1, "not permitted to log in")
}

func TestAnyStreamConfirmsNoRefusedOutcome(t *testing.T) {
	testenv.CI(t)
	testRefusedOutcomes(t, setupAny(t, jetstream.StreamConfig{Duplicates: time.Hour}))
}

func TestAnyStreamMarksARefusingRowLater(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{Duplicates: time.Hour})
	r := b.streaming()
	obstacle := obstacles["a trigger raises"]
	b.exec(obstacle.create)
	ids := b.insert(8)
	b.requireOthers("published", ids, ids[4])
	r.WaitLog(obstacle.says)
	b.exec(unobstruct(obstacle.create))
	b.trying()
	b.requireStatus("published", ids)
	b.requireStream(ids)
}

func TestAnyStreamParksAnUnprintableRow(t *testing.T) {
	testenv.Full(t)
	testUnprintableRow(t, setupAny(t, jetstream.StreamConfig{Duplicates: time.Hour}), false)
}

func TestAnyStreamParksAnIllegalEncoding(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const encoding = "WIN1252"
	b := setupEncoded(t, encoding)
	b.useAnyStream(jetstream.StreamConfig{})
	b.streaming()
	good, bad := b.rowsThatDoNotConvert(encoding)
	b.requireUnconverted(encoding, bad)
	b.requireStatus("published", good)
	b.requireOnce(good)
}

func TestAnyStreamReleasesNoCommit(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b, standby := setupStoppedStandby(t)
	b.useAnyStream(jetstream.StreamConfig{})
	testReleasesNoCommit(t, b, standby, `*`)
}

func TestAnyStreamBackfillsSkippedEvents(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, c := range map[string]struct {
		says       string
		skipEvents func(*bundle)
	}{
		"slot recreated": {"dropped and recreated", func(b *bundle) {
			b.insert(2)
			b.dropSlot()
			b.exec(`select pg_create_logical_replication_slot($1, 'pgoutput')`, b.slot())
		}},
		"slot advanced": {"advanced by hand", func(b *bundle) {
			b.exec(`set synchronous_commit = on`)
			b.insert(2)
			b.awaitFreeSlot()
			b.exec(`select pg_replication_slot_advance($1, pg_current_wal_lsn())`, b.slot())
		}},
		"table unpublished": {"was changed or recreated", func(b *bundle) {
			b.exec(`alter publication outbox_relay drop table events`)
			b.insert(2)
			b.migrate()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			b := setupAny(t, jetstream.StreamConfig{})
			b.pastRun(1)
			c.skipEvents(b)
			requireEnd(t, b.start("AFTER_PUBLISH=keep"), 1, c.says)
			b.start().WaitLog(c.says)
			b.requireStatus("published", b.ids())
			b.requireStream(b.ids())
		})
	}
}

// The stream's limit stops each request halfway, and the relay is killed there.
func TestAnyStreamKilledInARetryOrReplay(t *testing.T) {
	testenv.CI(t)
	testenv.DetectRaces(t)
	b := setupAny(t, jetstream.StreamConfig{MaxMsgSize: 10, Duplicates: time.Hour})
	r := b.streaming()
	ids := b.insert(4)
	b.requireStatus("failed", ids)
	killAt := func(last uint64, request func()) {
		b.declareStream(jetstream.StreamConfig{MaxMsgs: int64(last), Discard: jetstream.DiscardNew, Duplicates: time.Hour})
		request()
		testenv.Eventually(t, "half of the events", func() bool { return b.last() == last })
		r.Kill()
		b.declareStream(jetstream.StreamConfig{Duplicates: time.Hour})
		r = b.streaming()
	}
	killAt(2, func() { b.exec(`select outbox_retry(variadic $1)`, ids) })
	b.requireStatus("published", ids)
	b.requireStream(ids)

	killAt(6, func() { b.ask(map[string]any{"replay": "again", "ids": ids}) })
	want := slices.Clone(ids)
	for _, id := range ids {
		want = append(want, id+":again")
	}
	b.requireStream(append(want, b.insert(1)...))
}

func TestAnyStreamWaitsForAFullAccount(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{})
	limitStorage := func(bytes int64) {
		limits := map[string]server.JetStreamAccountLimits{"": {MaxMemory: -1, MaxStore: bytes}}
		b.must(b.nats.Server().GlobalAccount().UpdateJetStreamLimits(limits))
	}
	limitStorage(20_000)
	r := b.streaming()
	b.insertPadded(10)
	r.WaitLog("resource limits exceeded for account")
	limitStorage(1 << 20)
	b.requireStatus("published", b.ids())
	b.requireStream(b.ids())
}

func TestAnyStreamStopsWhileRunning(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for says, statements := range map[string]string{
		"column payload": `alter table events disable trigger on_events_create;
			alter table events rename column payload to other;
			insert into events (id, aggregate_type, event_type, other, status, created_at) values ('late', 'order', 'created', '{}', 'pending', now())`,
		"has no checkpoint": `delete from outbox_relay_checkpoints;
			insert into events (aggregate_type, event_type, payload) values ('order', 'created', '{}')`,
	} {
		t.Run(says, func(t *testing.T) {
			b := setupAny(t, jetstream.StreamConfig{})
			r := b.streaming()
			b.requireStatus("published", b.insert(1))
			b.exec(statements)
			requireEnd(t, r, 1, says)
		})
	}
}

// The first event of a stream, and the first of outbox_emit, make the recorder read the checkpoint before it writes it.
func TestCheckpointDeletedBeforeTheFirstEvent(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{})
	r := b.streaming()
	b.runToEnd(0, "wait")
	b.exec(`delete from outbox_relay_checkpoints; insert into events (aggregate_type, event_type, payload) values ('order', 'created', '{}')`)
	requireEnd(t, r, 1, "has no checkpoint", "adopt --start-over")
}
