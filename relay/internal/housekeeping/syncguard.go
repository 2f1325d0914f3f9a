package housekeeping

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/telemetry"
	"outbox-relay/replication"
)

const (
	// guardEvery is the pause between two checks of the guard, and so about the longest delay of a commit.
	guardEvery = 200 * time.Millisecond
	// guardedConfirmPause is the shortest pause between two moves of the slot while the setting matches. Postgres logs each of them
	// as the arrival of a synchronous standby.
	guardedConfirmPause = 5 * time.Second
)

// SyncGuard protects the application's commits while synchronous_standby_names matches the relay.
//
// While the walsender moves the slot, it counts as a standby, and Postgres ignores the replies of a real standby of lower rank. On a
// quiet server the next reply can take wal_receiver_status_interval. So the guard writes to WAL after each move, which makes the
// standbys reply. Source: SyncRepReleaseWaiters in src/backend/replication/syncrep.c.
//
// The recorder's commit may be the one that waits, so the guard has its own connection. That is open only while the setting matches,
// or while the recorder is blocked and can't read the setting.
type SyncGuard struct {
	config    endpoints.Config
	report    telemetry.Reporter
	wal       *replication.Session
	recording *telemetry.Activity // the recorder's present statement
	needed    chan struct{}       // receives when the guard has to connect; has room for one
}

// NewSyncGuard returns the guard of a session. recorder shows the recorder's present statement.
func NewSyncGuard(config endpoints.Config, report telemetry.Reporter, wal *replication.Session, recorder *telemetry.Activity) *SyncGuard {
	return &SyncGuard{config: config, report: report, wal: wal, recording: recorder, needed: make(chan struct{}, 1)}
}

// WakeIfRecorderBlocked makes the guard read the setting while the recorder can't. Safe for concurrent use.
func (g *SyncGuard) WakeIfRecorderBlocked() {
	if g.isRecorderBlocked() {
		g.wake()
	}
}

// CheckSetting reads the setting over the caller's connection, and wakes the guard if it matches. Safe for concurrent use.
func (g *SyncGuard) CheckSetting(ctx context.Context, conn *pgx.Conn) (matches bool, err error) {
	matches, err = endpoints.ReportStandbyNames(ctx, conn, g.report)
	if matches {
		g.wal.SetConfirmPause(guardedConfirmPause)
		g.wake()
	} else if err == nil {
		g.wal.SetConfirmPause(0)
	}
	return matches, err
}

// wake makes the guard connect. Safe for concurrent use.
func (g *SyncGuard) wake() {
	select {
	case g.needed <- struct{}{}:
	default:
	}
}

// isRecorderBlocked reports whether the recorder has missed a check of the setting. Safe for concurrent use.
func (g *SyncGuard) isRecorderBlocked() bool {
	_, taken := g.recording.Current()
	return taken > time.Second
}

// Guard is the step of the guard's job. It waits until the guard is needed. Its failures don't end the session.
func (g *SyncGuard) Guard(ctx context.Context) (time.Duration, error) {
	select {
	case <-ctx.Done():
		return 0, context.Cause(ctx)
	case <-g.needed:
	}
	if err := g.guardWhileNeeded(ctx); err != nil && ctx.Err() == nil {
		g.report.Board.Raise(problem.GuardFailed, "", "error", err)
	}
	return guardEvery, nil
}

// guardWhileNeeded connects, and prompts the standbys after each move of the slot. When ctx ends, it makes one more check, since a
// session moves the slot as it stops.
func (g *SyncGuard) guardWhileNeeded(ctx context.Context) error {
	config, err := g.config.SQLConfig("outbox-relay guard", map[string]string{"synchronous_commit": "local"})
	if err != nil {
		return err
	}
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return endpoints.ExplainConnect(err)
	}
	defer endpoints.CloseSQL(conn)
	lingering, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(guardEvery, cancel) })()

	prompter := standbyPrompter{conn: conn, slot: g.config.Table.Slot}
	for last := false; ; last = wait.For(ctx, guardEvery) != nil {
		matches, err := g.CheckSetting(lingering, conn)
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
	p.moved = confirmed == "" || confirmed != p.confirmed
	p.confirmed = confirmed
	if !p.moved && !movedBefore {
		return nil
	}
	return endpoints.FlushWAL(ctx, p.conn)
}
