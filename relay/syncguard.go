package relay

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/syncrep"
	"outbox-relay/internal/wait"
	"outbox-relay/replication"
)

const (
	// guardEvery is the pause between two checks of the guard, and so about the longest delay of a commit.
	guardEvery = 200 * time.Millisecond
	// guardedConfirmPause is the shortest pause between two moves of the slot while the setting matches. Postgres logs each of them
	// as the arrival of a synchronous standby.
	guardedConfirmPause = 5 * time.Second
)

// syncGuard protects the application's commits while synchronous_standby_names matches the relay.
//
// While the walsender moves the slot, it counts as a standby, and Postgres ignores the replies of a real standby of lower rank. On a
// quiet server the next reply can take wal_receiver_status_interval. So the guard writes to WAL after each move, which makes the
// standbys reply. Source: SyncRepReleaseWaiters in src/backend/replication/syncrep.c.
//
// The recorder's commit may be the one that waits, so the guard has its own connection. That is open only while the setting matches,
// or while the recorder is blocked and can't read the setting.
type syncGuard struct {
	config    Config
	report    reports
	wal       *replication.Session
	recording *work         // the recorder's present statement
	needed    chan struct{} // receives when the guard has to connect; has room for one
}

// reportStandbyNames reads synchronous_standby_names, and shows in log and metrics whether it matches the relay.
func (r reports) reportStandbyNames(ctx context.Context, conn *pgx.Conn) (matches bool, err error) {
	names, err := syncrep.Read(ctx, conn)
	if err != nil {
		return false, err
	}
	matches = names.MatchesRelay()
	r.metrics.standbyMatch.Set(indicator(matches))
	if matches {
		r.causes.standbyNames.Again("synchronous_standby_names matches the relay, which is no standby", "standby_names", string(names), "remedy", syncrep.Remedy)
	} else {
		r.causes.standbyNames.Over("synchronous_standby_names no longer matches the relay")
	}
	return matches, nil
}

// checkSetting reads the setting over the caller's connection, and wakes the guard if it matches. Safe for concurrent use.
func (g *syncGuard) checkSetting(ctx context.Context, conn *pgx.Conn) (matches bool, err error) {
	matches, err = g.report.reportStandbyNames(ctx, conn)
	if matches {
		g.wal.SetConfirmPause(guardedConfirmPause)
		g.wake()
	} else if err == nil {
		g.wal.SetConfirmPause(0)
	}
	return matches, err
}

// wake makes the guard connect. Safe for concurrent use.
func (g *syncGuard) wake() {
	select {
	case g.needed <- struct{}{}:
	default:
	}
}

// isRecorderBlocked reports whether the recorder has missed a check of the setting. Safe for concurrent use.
func (g *syncGuard) isRecorderBlocked() bool {
	_, taken := g.recording.taken()
	return taken > checkEvery
}

// run guards until ctx ends. Its failures don't end the session.
func (g *syncGuard) run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-g.needed:
		}
		if err := g.guardWhileNeeded(ctx); err != nil && ctx.Err() == nil {
			g.report.causes.guard.Again("can't watch synchronous replication", "error", err)
			g.report.causes.guard.Lapse("no more failures to watch synchronous replication")
		}
		if err := wait.For(ctx, guardEvery); err != nil {
			return err
		}
	}
}

// guardWhileNeeded connects, and prompts the standbys after each move of the slot. When ctx ends, it makes one more check, since a
// session moves the slot as it stops.
func (g *syncGuard) guardWhileNeeded(ctx context.Context) error {
	config, err := g.config.sqlConfig("outbox-relay guard", map[string]string{"synchronous_commit": "local"})
	if err != nil {
		return err
	}
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return ExplainConnect(err)
	}
	defer closeSQL(conn)
	lingering, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(guardEvery, cancel) })()

	prompter := standbyPrompter{conn: conn, slot: g.config.Table.Slot}
	for last := false; ; last = wait.For(ctx, guardEvery) != nil {
		matches, err := g.checkSetting(lingering, conn)
		if matches {
			err = prompter.promptAfterMove(lingering)
		}
		if err != nil || last || !matches && !g.isRecorderBlocked() {
			return err
		}
	}
}

// standbyPrompter makes the standbys reply after the slot has moved.
type standbyPrompter struct {
	conn      *pgx.Conn // its commits wait for no standby
	slot      string
	confirmed string // the slot's LSN at the last check; empty if the walsender was saving the slot
	moved     bool   // the last check found a move, which may not have been complete
}

// promptAfterMove writes to WAL if this check or the last one found that the slot has moved.
func (p *standbyPrompter) promptAfterMove(ctx context.Context) error {
	confirmed, err := postgres.Value[string](ctx, p.conn, `select coalesce((select confirmed_flush_lsn::text
		from pg_catalog.pg_replication_slots where slot_name = $1 and not exists (
			select from pg_catalog.pg_stat_activity where pid = active_pid and wait_event like 'ReplicationSlot%')), '')`, p.slot)
	if err != nil {
		return fault.Wrap(err, "read slot %s", p.slot)
	}
	movedBefore := p.moved
	p.moved, p.confirmed = confirmed == "" || confirmed != p.confirmed, confirmed
	if !p.moved && !movedBefore {
		return nil
	}
	return flushWAL(ctx, p.conn)
}

// flushWAL commits a transaction that changes no table, and so writes and flushes WAL.
func flushWAL(ctx context.Context, conn *pgx.Conn) error {
	_, err := conn.Exec(ctx, `select pg_catalog.pg_logical_emit_message(true, 'outbox_relay', '')`)
	return fault.Wrap(err, "flush WAL")
}
