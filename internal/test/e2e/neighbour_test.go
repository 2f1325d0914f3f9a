package e2e

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/test/testenv"
)

func TestCommandsLeaveNoSettingInAPooler(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setup(t)
	b.exec(`alter database ` + pgx.Identifier{b.sql.Config().Database}.Sanitize() + ` set timezone = 'Asia/Tokyo'`)
	pooled := testenv.Pooler(t, b.url, testenv.StartupParameters)
	application, err := pgx.Connect(t.Context(), pooled)
	b.must(err)
	defer func() { _ = application.Close(t.Context()) }()
	b.env = b.with("POSTGRES_URL=" + pooled)
	requireUnchanged := func(command string) {
		var changed string
		b.must(application.QueryRow(t.Context(), `select coalesce(string_agg(name, ' '), '') from pg_settings
			where source = 'session' and setting <> reset_val and name <> 'application_name'`, pgx.QueryExecModeSimpleProtocol).Scan(&changed))
		if changed != "" {
			t.Errorf("after %s, the application has other settings: %s", command, changed)
		}
	}
	for _, command := range []string{"status", "doctor", "wait", "init"} {
		requireWords(t, b.runToEnd(1, command), "connection pooler")
		requireUnchanged(command)
	}
	b.start().WaitLog("connection pooler")
	requireUnchanged("run")
}

func TestQuietDatabaseGetsItsWALBack(t *testing.T) {
	testenv.Full(t)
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
	testenv.Full(t)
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
	testenv.Full(t)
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
