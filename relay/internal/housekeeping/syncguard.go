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
	// guardEvery is the pause between two checks by SyncGuard. The relay delays an application's commit by about this much at most.
	guardEvery = 200 * time.Millisecond
	// guardedConfirmPause is the minimum pause between two LSN confirmations while synchronous_standby_names matches the relay.
	// The pause keeps Postgres's log small: at each confirmation, Postgres logs that the relay has become a synchronous
	// standby.
	guardedConfirmPause = 5 * time.Second
)

// SyncGuard keeps the relay from delaying the application's commits. It is needed if synchronous_standby_names matches the
// relay's connection, as "*" does.
//
// While the relay confirms an LSN, Postgres then takes it for a synchronous standby, and ignores replies from real standbys of
// lower priority. A commit that needs such a reply must wait for the next one, for up to wal_receiver_status_interval. So after
// each confirmation, the guard writes to WAL, which makes the standbys reply at once. Source: SyncRepReleaseWaiters in
// src/backend/replication/syncrep.c.
//
// The guard opens its own connection when needed, since the session's SQL connection may itself be stuck in such a commit.
type SyncGuard struct {
	config endpoints.Config
	report telemetry.Reporter
	wal    *replication.Session
	// recording is used to see how long the recorder, which writes the checkpoint, has been in its current statement.
	recording *telemetry.Activity
	// needed is the channel that wakes the guard and makes it connect. It has a buffer of one.
	needed chan struct{}
}

// NewSyncGuard returns the SyncGuard of a session. The recorder argument lets it notice when a checkpoint write is blocked.
func NewSyncGuard(config endpoints.Config, report telemetry.Reporter, wal *replication.Session, recorder *telemetry.Activity) *SyncGuard {
	return &SyncGuard{config: config, report: report, wal: wal, recording: recorder, needed: make(chan struct{}, 1)}
}

// WakeIfRecorderBlocked makes the guard check synchronous_standby_names if the recorder is stuck in a statement. The recorder,
// which writes the checkpoint, normally makes that check itself. Safe for concurrent use.
func (g *SyncGuard) WakeIfRecorderBlocked() {
	if g.isRecorderBlocked() {
		g.wake()
	}
}

// CheckSetting reports whether synchronous_standby_names matches the relay's replication connection. If so, it activates the
// guard, and makes the relay confirm LSNs less often. Safe for concurrent use.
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

// isRecorderBlocked reports whether the recorder's current statement has run for more than a second. Safe for concurrent use.
func (g *SyncGuard) isRecorderBlocked() bool {
	_, taken := g.recording.Current()
	return taken > time.Second
}

// Guard is the guard's Job step. It sleeps until the relay may be delaying synchronous commits, and then prompts the standbys
// to reply for as long as necessary. A failure is reported, and doesn't end the session.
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

// guardWhileNeeded polls the slot, and makes the standbys reply after each LSN that the relay confirms. It returns when the
// guard is no longer needed. If ctx ends, it polls once more, to catch the final LSN that a stopping session confirms.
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
	// conn has synchronous_commit = local, so its commits don't wait for a standby.
	conn *pgx.Conn
	slot string
	// confirmed is the slot's confirmed LSN at the last check. It is empty if the walsender was writing the slot to disk at
	// that moment, which is taken as a sign that the slot has advanced.
	confirmed string
	// moved is true if the last check found that the slot had advanced. The next check then prompts the standbys a second time.
	// Their first reply may have come too early, while Postgres was still processing the relay's confirmation.
	moved bool
}

// promptAfterMove writes to WAL, which makes the standbys reply. It does so only if this call or the previous one found that
// the slot has advanced.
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
