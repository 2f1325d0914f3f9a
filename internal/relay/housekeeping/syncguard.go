package housekeeping

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/replication"
)

const (
	// guardEvery is how often an active SyncGuard polls the slot. If Postgres mistakes the relay for a synchronous standby, the
	// application's commits can stall until the next poll.
	guardEvery = 200 * time.Millisecond
	// guardedConfirmPause is the minimum pause between two LSN confirmations if synchronous_standby_names matches the relay.
	// Postgres then logs a line for every confirmation, and the pause keeps these lines from flooding its log.
	guardedConfirmPause = 5 * time.Second
)

// SyncGuard keeps the relay from delaying the application's commits. It is needed only if synchronous_standby_names matches the
// relay's connection, as "*" does.
//
// With such a setting, Postgres briefly treats the relay as a synchronous standby each time the relay confirms an LSN. During
// that moment, Postgres ignores replies from real standbys of lower priority. A commit can then hang until the standbys reply
// again, for up to wal_receiver_status_interval. So the guard writes to WAL after each confirmation, which makes the standbys
// reply at once. Source: SyncRepReleaseWaiters in src/backend/replication/syncrep.c.
//
// The guard opens its own connection, since the session's SQL connection may itself hang in such a commit.
type SyncGuard struct {
	config endpoints.Config
	report telemetry.Reporter
	wal    *replication.Session
	// recording is used to see how long the recorder, which writes the checkpoint, has been in its current statement.
	recording *telemetry.Activity
	// needed is the channel on which the idle guard waits to be activated. It has a buffer of one.
	needed chan struct{}
}

// NewSyncGuard returns the SyncGuard of a session. The recorder argument lets it notice when a checkpoint write is blocked.
func NewSyncGuard(config endpoints.Config, report telemetry.Reporter, wal *replication.Session, recorder *telemetry.Activity) *SyncGuard {
	return &SyncGuard{config: config, report: report, wal: wal, recording: recorder, needed: make(chan struct{}, 1)}
}

// WakeIfRecorderBlocked activates the guard if the recorder, which writes the checkpoint, is stuck in a statement. Normally the
// recorder activates the guard by calling CheckSetting, but it can't do so while stuck. Safe for concurrent use.
func (g *SyncGuard) WakeIfRecorderBlocked() {
	if g.isRecorderBlocked() {
		g.wake()
	}
}

// CheckSetting reads synchronous_standby_names. If that matches the relay's replication connection, it activates the
// guard, and makes the relay confirm LSNs less often. Safe for concurrent use.
func (g *SyncGuard) CheckSetting(ctx context.Context, conn *pgx.Conn) (postgres.StandbyNames, error) {
	names, err := endpoints.ReportStandbyNames(ctx, conn, g.report)
	if names.MatchesRelay() {
		g.wal.SetConfirmPause(guardedConfirmPause)
		g.wake()
	} else if err == nil {
		g.wal.SetConfirmPause(0)
	}
	return names, err
}

// wake activates the guard, without blocking. Safe for concurrent use.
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

// Guard runs the SyncGuard, and is meant to be used as a Job.Step. It blocks until the guard is activated, and returns when the
// guard is no longer needed. A failure is reported, and doesn't end the session.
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
		names, err := g.CheckSetting(lingering, conn)
		matches := names.MatchesRelay()
		if matches {
			err = prompter.promptAfterMove(lingering)
		}
		if err != nil || last || !matches && !g.isRecorderBlocked() {
			return err
		}
	}
}

// standbyPrompter asks the Postgres standbys for a fresh reply each time the relay has confirmed an LSN. It does so by writing
// to WAL. SyncGuard explains why.
type standbyPrompter struct {
	// conn has synchronous_commit = local, so its commits don't wait for a standby.
	conn *pgx.Conn
	slot string
	// confirmed is the slot's confirmed LSN at the last check. It is empty if the walsender was just saving the slot to disk.
	// An empty value counts as a change of the LSN.
	confirmed string
	// moved is true if the last check found that the slot had advanced. It is used to prompt the standbys twice after each
	// advance, since Postgres can ignore a reply that comes too soon.
	moved bool
}

// promptAfterMove checks whether the slot has advanced. If so, it writes to WAL, which makes the standbys reply. The next call
// writes once more, in case Postgres ignored the first reply.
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
	// Unlike Database.FlushWAL, a logical message can't wait for a lock on the checkpoint's table.
	_, err = p.conn.Exec(ctx, `select pg_catalog.pg_logical_emit_message(true, 'outbox_relay', '')`)
	return fault.Wrap(err, "flush WAL")
}
