package e2e

import (
	"maps"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

func TestCommandsLeaveNoSettingInAPooler(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, parameters := range map[string]map[string]string{
		"plain sessions":         nil,
		"its own search_path":    {"options": "--search_path=public"},
		"our search_path":        {"search_path": "pg_catalog"},
		"the application's name": {"application_name": "shop"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			requireNothingLeftInPooler(setup(t), parameters)
		})
	}
}

// requireNothingLeftInPooler runs the commands through a pooler that opens its sessions with these startup parameters.
func requireNothingLeftInPooler(b *bundle, parameters map[string]string) {
	b.exec(`alter database ` + pgx.Identifier{b.sql.Config().Database}.Sanitize() + ` set timezone = 'Asia/Tokyo'`)
	server := testenv.WireProxy(b, b.url, func(link *testenv.WireLink) { maps.Copy(link.Parameters, parameters) })
	pooled := testenv.Pooler(b, server, testenv.StartupParameters) + "&application_name=shop"
	application, err := pgx.Connect(b.Context(), pooled)
	b.must(err)
	defer func() { _ = application.Close(b.Context()) }()
	b.env = b.with("POSTGRES_URL=" + pooled)
	requireUnchanged := func(command string) {
		left, err := postgres.Value[[]string](b.Context(), application, `select array(
			select name from pg_settings where source = 'session' and setting <> reset_val and name <> 'application_name'
			union all select 'an advisory lock' from pg_locks where locktype = 'advisory' and pid = pg_backend_pid())`, pgx.QueryExecModeSimpleProtocol)
		b.must(err)
		if len(left) > 0 {
			b.Fatalf("%s has left in the application's session: %v", command, left)
		}
	}
	for _, command := range []string{"status", "doctor", "wait", "init", "dev"} {
		said := b.runToEnd(1, command)
		requireUnchanged(command)
		requireWords(b, said, "connection pooler")
	}
	b.startCommand("migrate").Wait(time.Minute) // it works unless the session already has its prepared statements
	requireUnchanged("migrate")
	b.start().WaitLog("connection pooler")
	requireUnchanged("run")
}

func TestQuietDatabaseGetsItsWALBack(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgres(t, map[string]string{"autovacuum": "off"}), testenv.NATSOptions{})
	requireLeaves(t, b.streaming())
	for range 3 {
		b.insert(1)
		b.exec(`checkpoint`)
		b.exec(`select pg_switch_wal()`)
	}
	b.streaming()
	testenv.Eventually(t, "the slot to let go of its WAL", func() bool {
		return b.count(`select (pg_current_wal_lsn() - restart_lsn)::int from pg_replication_slots`) < 1<<20
	})
}

// Postgres lets replay_lag grow while replay_lsn is behind a commit, such as that of the last checkpoint.
func TestIdleRelayCatchesUp(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgres(t, map[string]string{"autovacuum": "off"}), testenv.NATSOptions{})
	b.streaming()
	b.requireStatus("published", b.insert(1))
	b.runToEnd(0, "wait")
	testenv.Eventually(t, "the slot to report that all WAL is handled", func() bool {
		return b.count(`select count(*) from pg_stat_replication, pg_replication_slots where replay_lsn = sent_lsn and replay_lsn > confirmed_flush_lsn`) == 1
	})
}

func TestTriggerThatNeedsASearchPath(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupUnmigrated(t)
	b.exec(`create schema history; create table history.audit (what text); grant usage on schema history to public; grant insert on history.audit to public;
		set search_path = public, history;
		create function "Note DDL"() returns event_trigger language plpgsql as $$ begin insert into audit values (tg_tag); end $$;
		create function note_update() returns trigger language plpgsql as $$ begin insert into audit values (new.id); return new; end $$;
		create event trigger note on ddl_command_end execute function "Note DDL"()`)
	const (
		forDDL    = `ALTER FUNCTION public."Note DDL"() SET search_path FROM CURRENT`
		forUpdate = `ALTER FUNCTION public.note_update() SET search_path FROM CURRENT`
	)
	requireWords(t, b.runToEnd(1, "migrate"), forDDL)
	b.exec(forDDL)
	b.runToEnd(0, "migrate")
	b.grant()

	b.exec(`create trigger note after update on events for each row execute function note_update()`)
	r := b.streaming()
	ids := b.insert(1)
	r.WaitLog(forUpdate)
	b.exec(forUpdate)
	b.runToEnd(0, "wait")
	b.requireStatus("published", ids)
}
