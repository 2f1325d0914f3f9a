package drills

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
)

// liveUntilDisaster publishes events, makes both backups at random times, and then restores them. The relay is stopped afterwards.
func (d *drill) liveUntilDisaster() {
	var restorePostgres, restoreNATS func()
	postgresRound := d.random.IntN(2)
	natsRound := d.random.IntN(2)
	for round := range 2 {
		d.publish()
		d.consume()
		if round == natsRound {
			restoreNATS = d.backUpNATS()
		}
		if round == postgresRound && d.has("sudden") {
			d.stopRelay()
			d.write() // these events are pending in the backup
			restorePostgres = d.backUpPostgres()
			d.startRelay()
		}
	}
	d.publish()
	if d.tossCoin() {
		d.consume()
	}
	if d.has("sudden") && d.has("restart", "restart-without-slot", "switchover") {
		d.killRelayBeforeItsCheckpoint()
	} else {
		d.stopRelay()
	}
	restoreNATS()
	if d.has("planned") {
		restorePostgres = d.backUpPostgres()
	} else {
		d.write() // these events wait in the slot
	}
	restorePostgres()
	d.transcript.Reset()
}

// killRelayBeforeItsCheckpoint leaves messages after the checkpoint, as a relay does that is interrupted under load.
func (d *drill) killRelayBeforeItsCheckpoint() {
	holder, err := pgx.Connect(d.Context(), d.cluster.URL("postgres"))
	d.must(err)
	defer holder.Close(d.Context())
	_, err = holder.Exec(d.Context(), `begin; select from outbox_relay_checkpoints for update`)
	d.must(err)
	last := d.readLastSequence()
	last += uint64(len(d.write()))
	testenv.Eventually(d, "the last message", func() bool { return d.readLastSequence() >= last })
	d.awaitMirror()
	if d.tossCoin() {
		d.consume()
	}
	d.relay.Kill()
	d.exec(`select pg_terminate_backend(pid, 5000) from pg_stat_activity where application_name like 'outbox-relay%'`)
	d.awaitFreeSlot()
	d.ageMessages()
}

// ageMessages empties the list of recent messages, as if 10 minutes had passed. Call it while no relay runs.
func (d *drill) ageMessages() {
	if d.has("old-messages") && d.holds(`to_regclass('outbox_relay_recent') is not null`) { // DRILLS_RELEASE can lack it
		d.exec(`delete from outbox_relay_recent`)
	}
}

func (d *drill) readLastSequence() uint64 {
	stream, err := d.js.Stream(d.Context(), "EVENTS")
	d.must(err)
	return stream.CachedInfo().State.LastSeq
}

// publish writes events, and waits until the stream and a mirror that still follows it have them.
func (d *drill) publish() {
	d.write()
	d.require("wait")
	d.awaitMirror()
}

func (d *drill) awaitMirror() {
	testenv.Eventually(d, "the mirror to catch up", func() bool {
		if !d.has("mirror", "lagging-mirror") {
			return true
		}
		original, err := d.js.Stream(d.Context(), "EVENTS")
		d.must(err)
		mirror, err := d.js.Stream(d.Context(), "COPY")
		d.must(err)
		return mirror.CachedInfo().Config.Mirror == nil || mirror.CachedInfo().State.LastSeq == original.CachedInfo().State.LastSeq
	})
}

func (d *drill) backUpNATS() (restore func()) {
	saved := len(d.events)
	backup := d.TempDir()
	switch {
	case d.has("nats-empty"):
		saved = 0
	case d.has("nats-backup"):
		d.restartNATS(func(store string) error { return os.CopyFS(backup, os.DirFS(store)) })
	case d.has("lagging-mirror"):
		d.promoteMirror("unused")
	}
	return func() {
		for _, e := range d.events[saved:] {
			e.isLostByNATS = d.hasLostMessages()
		}
		switch {
		case d.has("nats-empty", "nats-backup"):
			d.restartNATS(func(store string) error { return errors.Join(os.RemoveAll(store), os.CopyFS(store, os.DirFS(backup))) })
		case d.has("mirror", "lagging-mirror"):
			d.must(d.js.DeleteStream(d.Context(), "EVENTS"))
			d.promoteMirror("events.*.*")
		}
	}
}

func (d *drill) hasLostMessages() bool { return d.has("nats-empty", "nats-backup", "lagging-mirror") }

func (d *drill) restartNATS(meanwhile func(store string) error) {
	d.nats.Stop()
	d.must(meanwhile(d.nats.StoreDir()))
	d.nats.Restart()
	d.connectNATS()
}

func (d *drill) promoteMirror(subject string) {
	_, err := d.js.UpdateStream(d.Context(), d.describeStream("COPY", subject))
	d.must(err)
}

func (d *drill) backUpPostgres() (restore func()) {
	var load func()
	switch {
	case d.has("postgres-intact"):
		return func() {}
	case d.has("pg_upgrade"):
		return d.upgrade
	case d.has("restart", "restart-without-slot"):
		return d.restartPostgres
	case d.has("switchover"):
		return d.switchOver
	case d.has("point-in-time", "before-failover"):
		load = d.copyFiles()
	case d.has("disk-snapshot"):
		load = d.takeSnapshot()
	default:
		load = d.dump()
	}
	saved := len(d.events)
	return func() {
		for _, e := range d.events[saved:] {
			e.isUndone = true
		}
		load()
	}
}

func (d *drill) stopPostgres() { d.must(d.cluster.Stop(d.Context(), pgserver.Fast)) }

func (d *drill) dropSlot() { d.exec(`select pg_drop_replication_slot('outbox_relay')`) }

func (d *drill) restartPostgres() {
	if d.has("sudden") && d.tossCoin() {
		d.must(d.cluster.Kill())
	} else {
		d.stopPostgres()
	}
	d.usePostgres(d.cluster)
	if d.has("restart-without-slot") {
		d.dropSlot()
	}
}

// switchOver promotes a standby that has all WAL. Half of the standbys lack the slot.
func (d *drill) switchOver() {
	d.stopPostgres()
	d.usePostgres(testenv.CopyPostgres(d, d.cluster, "standby.signal", nil))
	d.exec(`select pg_promote()`)
	if d.tossCoin() {
		d.dropSlot()
	}
}

func (d *drill) upgrade() {
	testenv.PostgresProgram(d, d.cluster, "pg_upgrade")
	d.dropSlot()
	d.stopPostgres()
	upgraded := testenv.OwnPostgres(d, nil)
	d.must(upgraded.Stop(d.Context(), pgserver.Fast))
	d.must(upgraded.Upgrade(d.Context(), d.cluster))
	d.usePostgres(upgraded)
}

// copyFiles makes a base backup. Its restore recovers up to the time of the backup, and begins a new timeline.
func (d *drill) copyFiles() (restore func()) {
	d.stopPostgres()
	next := d.cluster
	restoreCommand := "false"
	if d.has("before-failover") {
		next = testenv.CopyPostgres(d, d.cluster, "standby.signal", nil)
		// Without the failover's history file, the restored server gives its timeline the same number.
		if d.tossCoin() {
			restoreCommand = "test %f = 00000002.history && cp " + filepath.Join(next.Dir(), "data", "pg_wal", "%f") + " %p"
		}
	}
	backup := testenv.CopyPostgres(d, d.cluster, "recovery.signal", map[string]string{"restore_command": restoreCommand, "recovery_target_timeline": "current"})
	d.usePostgres(next)
	d.exec(`select pg_promote() where pg_is_in_recovery()`)
	return func() {
		d.stopPostgres()
		d.usePostgres(backup)
		testenv.Eventually(d, "the end of recovery", func() bool { return d.holds(`not pg_is_in_recovery()`) })
		d.dropSlot() // backup tools leave slots out
	}
}

// takeSnapshot copies the files, too, but its restore keeps the timeline. Like a base backup, half of the snapshots lack the slot.
func (d *drill) takeSnapshot() (restore func()) {
	d.stopPostgres()
	snapshot := testenv.CopyPostgres(d, d.cluster, "", nil)
	d.usePostgres(d.cluster)
	return func() {
		d.stopPostgres()
		d.usePostgres(snapshot)
		if d.tossCoin() {
			d.dropSlot()
		}
	}
}

func (d *drill) dump() (restore func()) {
	file := filepath.Join(d.TempDir(), "dump.sql")
	d.runClient("pg_dump", "--clean", "--if-exists", "--file", file)
	return func() {
		if d.has("dump-other-cluster") {
			d.stopPostgres()
			d.usePostgres(testenv.OwnPostgres(d, nil))
		} else if d.tossCoin() {
			d.dropSlot() // the manual says so, but an operator may read it too late
		}
		d.runClient("psql", "--set", "ON_ERROR_STOP=1", "--file", file)
	}
}

func (d *drill) runClient(name string, args ...string) {
	client := exec.CommandContext(d.Context(), testenv.PostgresProgram(d, d.cluster, name), append(args, d.cluster.URL("postgres"))...)
	if output, err := client.CombinedOutput(); err != nil {
		d.Fatalf("%s: %v\n%s", name, err, output)
	}
}
