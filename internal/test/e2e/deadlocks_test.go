package e2e

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

const (
	migratedColumns = `id bigserial, aggregate_type text default 'a', event_type text default 'b', payload text default '',
		state text not null default 'new', made timestamptz not null default now()`
	migratedBox            = `create table box (` + migratedColumns + `, primary key (id))`
	migratedPartitionedBox = `create table box (` + migratedColumns + `, primary key (id, made)) partition by range (made);
		create table box_new partition of box default;
		create table box_old partition of box for values from (minvalue) to ('2000-01-01')`
	managedBox = "TABLE_LAYOUT=managed"
)

// migrated is an outbox next to the application's schema tool.
type migrated struct {
	guest
	tool       *pgx.Conn
	migrations []testenv.Migration
}

// setupMigrated lets only the tool look for deadlocks, so that it is the victim of any that lasts.
func setupMigrated(t *testing.T, create, variables string, outboxes ...string) migrated {
	t.Helper()
	t.Parallel()
	m := migrated{guest: setupGuest(t, create, strings.Split("COLUMN_ID=id;"+variables, ";")...)}
	m.exec(`alter database ` + pgx.Identifier{m.database()}.Sanitize() + ` set deadlock_timeout = '1h'`)
	m.tool = m.connect()
	_, err := m.tool.Exec(t.Context(), `set deadlock_timeout = '5s'`)
	m.must(err)
	m.migrations, err = testenv.PrepareMigrations(t.Context(), m.sql, outboxes...)
	m.must(err)
	return m
}

// interleave runs the first part of the migration, and calls start. It runs the rest once another session waits for the
// first part's locks, or once the work that start has begun is done.
func (m migrated) interleave(migration testenv.Migration, start func() (isDone func() bool)) {
	m.Helper()
	_, err := m.tool.Exec(m.Context(), "begin; "+migration.First)
	m.must(err)
	isDone := start()
	testenv.Eventually(m, "a session that waits for: "+migration.Name, func() bool {
		return isDone() || m.count(`select count(*) from pg_stat_activity where datname = current_database()
			and wait_event_type = 'Lock' and $1 = any (pg_blocking_pids(pid))`, m.tool.PgConn().PID()) > 0
	})
	if _, err := m.tool.Exec(m.Context(), migration.Rest+"; commit"); err != nil {
		m.Fatalf("%s: %v", migration.Name, err)
	}
	testenv.Eventually(m, "the work that has waited for: "+migration.Name, isDone)
}

// runDuring runs a command in the middle of the migration, and requires both to succeed.
func (m migrated) runDuring(migration testenv.Migration, command string, changes ...string) {
	m.Helper()
	var r *testenv.Process
	migration.Name += ", next to " + command
	m.interleave(migration, func() func() bool {
		r = testenv.StartRelay(m, m.with(changes...), strings.Fields(command)...)
		return func() bool { return !r.Running() }
	})
	if code := r.Wait(time.Minute); code != 0 {
		m.Fatalf("%s: exit code %d:\n%s", migration.Name, code, r.Logs())
	}
}

// findMigration returns the migration with this name.
func (m migrated) findMigration(name string) testenv.Migration {
	return m.migrations[slices.IndexFunc(m.migrations, func(one testenv.Migration) bool { return one.Name == name })]
}

func TestOutcomesDeadlockNoMigration(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const unknownKey = statusMarker + ";FOLLOW=rows"
	for name, c := range map[string]struct{ create, variables, pending string }{
		"mark":            {migratedBox, managedBox, "status = 'pending'"},
		"delete":          {migratedBox, "AFTER_PUBLISH=delete", "true"},
		"park":            {migratedBox + `; alter table box add headers jsonb default '{"ce-id": "no"}'`, managedBox, "status = 'pending'"},
		"all partitions":  {migratedPartitionedBox, unknownKey, "state = 'new'"},
		"some partitions": {migratedPartitionedBox, unknownKey + ";COLUMN_CREATED_AT=made", "state = 'new'"},
		"two tables":      {migratedBox + "; create table box2 (like box including all)", statusMarker + ";TABLE=box,box2", "state = 'new'"},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "mark" {
				testenv.Full(t)
			}
			outboxes := []string{"public.box"}
			if name == "two tables" {
				outboxes = append(outboxes, "public.box2")
			}
			m := setupMigrated(t, c.create, c.variables, outboxes...)
			m.migrate()
			r := m.streaming()
			for i, migration := range m.migrations {
				release := m.holdRecording()
				m.exec(`insert into ` + strings.Join(outboxes, ` default values; insert into `) + ` default values`)
				testenv.Eventually(t, "the messages", func() bool { return name == "park" || m.last() == uint64((i+1)*len(outboxes)) })
				m.interleave(migration, func() func() bool {
					release()
					return func() bool { // the migration's locks would block the count
						return m.tool.PgConn().TxStatus() == 'I' && m.count(`select count(*) from box where `+c.pending) == 0
					}
				})
				m.awaitRows(0, outboxes[len(outboxes)-1]+" where "+c.pending)
			}
			requireNotLogged(t, r, "session ended")
		})
	}
}

func TestRetentionDeadlocksNoMigration(t *testing.T) {
	testenv.CI(t)
	m := setupMigrated(t, migratedPartitionedBox, statusMarker+";COLUMN_CREATED_AT=made;RETENTION=1s", "public.box")
	m.migrate()
	m.streaming()
	for _, name := range []string{"swap an index", "swap a partition's index", "detach and attach a partition"} {
		m.interleave(m.findMigration(name), func() func() bool {
			return func() bool { return m.tool.PgConn().TxStatus() == 'I' }
		})
		m.exec(`insert into box default values`)
		m.awaitRows(0, "box")
	}
}

func TestCommandsDeadlockNoMigration(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "managed")
	t.Parallel()
	for name, variables := range map[string]string{"managed": managedBox, "as it is": statusMarker + ";FOLLOW=rows"} {
		t.Run(name, func(t *testing.T) {
			m := setupMigrated(t, migratedPartitionedBox+"; insert into box default values", variables, "public.box")
			m.migrate()
			detach := m.findMigration("detach and attach a partition")
			for _, migration := range []testenv.Migration{m.findMigration("swap an index"), m.findMigration("swap a partition's index"), detach} {
				for _, command := range []string{"park 1 test", "retry 1", "park 1 test", "retry --all"} {
					m.runDuring(migration, command)
				}
			}
			m.streaming()
			for _, command := range []string{"wait", "status", "show 1", "verify", "replay --all --yes", "doctor"} {
				m.runDuring(detach, command)
			}
			m.runDuring(detach, "init --yes", m.asOwner())
		})
	}
}

// After its first attempt, migrate makes autovacuum leave. It must not keep that lock while it waits for a stronger one.
func TestMigrateDeadlocksNoMigration(t *testing.T) {
	testenv.CI(t)
	m := setupMigrated(t, migratedBox, managedBox, "public.box")
	var r *testenv.Process
	m.interleave(testenv.Migration{Name: "fill and alter", First: `update box set payload = ''`, Rest: `alter table box alter payload set not null`},
		func() func() bool {
			r = testenv.StartRelay(m, m.with(m.asOwner()), "migrate")
			r.WaitLog("waiting for a lock")
			return func() bool { return !r.Running() }
		})
	requireEnd(t, r, 0)
}

// The outcome of a replay waits for the locked table. Its row was published before, and not by a poller.
func TestReplayDuringMigrationBlamesNoPoller(t *testing.T) {
	testenv.Full(t)
	m := setupMigrated(t, migratedBox+"; create table box2 (like box including all)", statusMarker+";TABLE=box,box2", "public.box")
	m.migrate()
	r := m.streaming()
	m.publishSingly(2, "box")
	release := m.barred("box")
	m.expect(0, "", "replay --all --yes")
	release()
	m.awaitRows(0, "outbox_relay.outbox_relay_leftovers")
	m.publishSingly(2, "box")
	requireNotLogged(t, r, problem.OtherMarks.Message)
}
