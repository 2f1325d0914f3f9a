package drills

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
)

// These are the cases that the crossed drills don't reach.

// publishOnce returns an installation whose relay has published some events, and has stopped cleanly.
func publishOnce(t *testing.T, settings string) *drill {
	t.Parallel()
	d := newDrill(t, parseScenario(t, settings+",planned"), 1)
	d.install()
	d.publish()
	d.stopRelay()
	return d
}

func (d *drill) publishAgain() {
	d.startRelay()
	d.publish()
	d.stopRelay()
}

func (d *drill) requireRefusal(words string, flags ...string) string {
	d.Helper()
	output, succeeded := d.run(append([]string{"adopt", "--yes", "--wait", "1s"}, flags...)...)
	if succeeded || !strings.Contains(output, words) {
		d.Fatalf("adopt %s doesn't refuse with %q: %s", flags, words, output)
	}
	return output
}

func (d *drill) requireRecovery(report string) {
	d.Helper()
	d.followManual()
	d.judge(&tally{counts: map[string]int{}})
	if !d.hasReported(report) {
		d.Errorf("status hasn't said %q", report)
	}
}

func TestRefusalsLeaveTheStreamToItsOwner(t *testing.T) {
	testenv.CI(t)
	d := publishOnce(t, "dump-other-cluster")
	original := d.cluster
	restore := d.backUpPostgres()
	d.publishAgain()
	restore()
	for _, flag := range []string{"--start-over", "--stream-lost", "--stream-end", "--skip-missed"} {
		d.requireRefusal("run `outbox-relay adopt`", flag)
	}
	stream, err := d.js.Stream(t.Context(), "EVENTS")
	d.must(err)
	d.must(stream.Purge(t.Context()))
	for _, flags := range [][]string{nil, {"--dry-run"}, {"--stream-end", "--stream-lost"}} {
		d.requireRefusal("run `outbox-relay adopt --stream-end`", flags...)
	}
	d.usePostgres(original)
	d.startRelay()
}

func TestBackupOfNATSFromBeforeAMove(t *testing.T) {
	testenv.CI(t)
	d := publishOnce(t, "dump-other-cluster,nats-backup")
	restoreNATS := d.backUpNATS()
	d.backUpPostgres()()
	d.followAdopt()
	d.publishAgain()
	restoreNATS()
	_, handOver, _ := strings.Cut(d.requireRefusal("nats stream edit", "--stream-lost"), "This hands it over: ")
	testenv.Shell(t, d.nats.URL(), handOver)
	d.requireRecovery(lossReport)
}

func TestLossIsRecordedAfterOthersHaveRefilledTheStream(t *testing.T) {
	testenv.CI(t)
	d := publishOnce(t, "nats-backup")
	kept := len(d.events)
	restore := d.backUpNATS()
	d.publishAgain()
	restore()
	for range d.events {
		_, err := d.js.Publish(t.Context(), "events.other.service", nil)
		d.must(err)
	}
	d.followAdopt()
	if status := d.readStatus(); !strings.Contains(status, fmt.Sprintf("%s %d to %d", lossReport, kept+1, len(d.events))) {
		t.Error(status)
	}
}

// The repair must send the rows from the time of the move, and none from before the relay.
func TestKeptRowsOfAMoveAreRepaired(t *testing.T) {
	testenv.CI(t)
	d := publishOnce(t, "dump-other-cluster,keep,no-backfill")
	d.scenario = parseScenario(t, "dump-other-cluster,keep,no-backfill")
	d.write()
	d.backUpPostgres()()
	d.requireRecovery(missedReport)
}

func TestDumpUndoesEvents(t *testing.T) {
	testenv.CI(t)
	d := publishOnce(t, "dump-other-cluster,serial")
	d.scenario = parseScenario(t, "dump-other-cluster,serial")
	restore := d.backUpPostgres()
	d.publishAgain()
	restore()
	d.requireRecovery(undoneReport)
}

// The copy is in the same cluster, and its tables have the original's OIDs. The relay is killed before the copy, since a clean stop
// in the copy's checkpoint would be evidence by itself. So only the database's OID reveals the rollback.
func TestAdoptNoticesARollbackToATemplateCopy(t *testing.T) {
	testenv.CI(t)
	d := publishOnce(t, "own")
	d.startRelay()
	d.relay.Kill()
	d.exec(`create database before_release template postgres`)
	d.publishAgain()
	d.dropSlot()
	d.env["OUTBOX_POSTGRES_URL"] = d.cluster.URL("before_release")
	if output, _ := d.run("adopt", "--yes", "--wait", "1s"); !strings.Contains(output, "may have lost the events of up to 3 published messages") {
		t.Errorf("adopt doesn't warn of the undone events:\n%s", output)
	}
}

// The backup shows no clean stop, and the messages are consumed. Only the missing rows show the loss.
func TestPointInTimeUndoesConsumedEvents(t *testing.T) {
	testenv.CI(t)
	d := publishOnce(t, "point-in-time,work-queue")
	d.scenario = parseScenario(t, "point-in-time,work-queue")
	d.startRelay()
	d.relay.Kill()
	restore := d.backUpPostgres()
	d.publishAgain()
	d.consume()
	restore()
	d.requireRecovery(undoneReport)
}

// The checkpoint is behind the stream, and the emitted events there have no rows. That is no sign of a restore.
func TestCrashUndoesNothing(t *testing.T) {
	testenv.CI(t)
	d := publishOnce(t, "emit,work-queue")
	d.startRelay()
	holder, err := pgx.Connect(t.Context(), d.cluster.URL("postgres"))
	d.must(err)
	t.Cleanup(func() { _ = holder.Close(context.Background()) })
	_, err = holder.Exec(t.Context(), `begin; select from outbox_relay_checkpoints for update`)
	d.must(err)
	d.write()
	testenv.Eventually(t, "the last event", func() bool { return d.openConsumedStream().CachedInfo().State.LastSeq == uint64(len(d.events)) })
	d.consume()
	d.write()
	d.relay.Kill()
	d.must(d.cluster.Kill())
	d.usePostgres(d.cluster)
	d.requireRecovery(allIsWell)
}

func TestDropFreesACopyInTheSameCluster(t *testing.T) {
	testenv.CI(t)
	d := publishOnce(t, "own")
	d.exec(`create database preview template postgres`)
	d.env["OUTBOX_POSTGRES_URL"] = d.cluster.URL("preview")
	output, _ := d.run("drop", "outbox_relay")
	if !strings.Contains(output, "deleted 1 row from outbox_relay_checkpoints") || !d.holds(`exists (select from pg_replication_slots)`) {
		t.Error(output)
	}
}

// With this seed, the published ids end at 15, and the others begin at 16. As text, 9 is higher than them all.
func TestMoveComparesSerialIDsAsNumbers(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	d := newDrill(t, parseScenario(t, "pg_upgrade,keep,recent-messages,no-backfill,serial,killed-adopt,local-time"), 1799186260000000)
	d.install()
	d.liveUntilDisaster()
	d.followManual()
	d.judge(&tally{counts: map[string]int{}})
}
