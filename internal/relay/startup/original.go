package startup

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/replication"
)

// originalGrace is how long the relay of the original may keep answering. After a failover, it stops within that time.
const originalGrace = 30 * time.Second

// IdentifyServer returns a name that all relays of one running Postgres server agree on, and that no copy of that server has.
func IdentifyServer(system replication.System) string {
	sum := sha256.Sum256([]byte(system.Started))
	return hex.EncodeToString(sum[:8])
}

// mayBeUnusedCopy reports whether the database may be a copy on which no relay has published yet.
func mayBeUnusedCopy(f recovery.Facts, system replication.System) bool {
	cp := f.Checkpoint
	if cp == nil || f.Slot == nil || cp.Phase == record.Creating || cp.Timeline != system.Timeline {
		return true
	}
	started, err := pgtime.Parse(system.Started)
	return err != nil || !cp.UpdatedAt.After(started)
}

// checkOriginalStopped refuses to start on a copy of a database whose own relay is running. Unlike awaitSilentOriginal, it also
// finds a relay that has nothing to publish. It must come before the first write, which would make the copy look used.
func checkOriginalStopped(ctx context.Context, e *endpoints.Conns, past *Past, f recovery.Facts) error {
	hasNeverPublished := f.Checkpoint == nil && e.Stream.Last == 0
	if past.Streamed || hasNeverPublished || !mayBeUnusedCopy(f, e.System) {
		return nil
	}
	server := IdentifyServer(e.System)
	isRunning, err := e.Client.FindOriginal(ctx, server)
	if err != nil && ctx.Err() == nil && usesAnyStream(e) { // That mode needs no access to JetStream's API.
		e.Report.Log.Info("continuing without asking whether a relay reads from another copy of this database", "error", err)
		return nil
	}
	if !isRunning {
		return err
	}
	e.Report.Board.Raise(problem.SlowStart, problem.PauseSubject,
		"reason", "a relay is still running on another copy of this database: waiting up to "+originalGrace.String()+" for it to stop",
		"remedy", "if this is the right database, stop the other one and its relay; if this is a clone, stop this relay")
	defer e.Report.Board.Clear(problem.SlowStart, problem.PauseSubject)
	began := time.Now()
	return wait.Until(ctx, time.Second, func() (bool, error) {
		isRunning, err := e.Client.FindOriginal(ctx, server)
		if isRunning && time.Since(began) > originalGrace {
			return false, refuseCopy(e, "a relay is still running on another copy of this database, and has answered through NATS")
		}
		return !isRunning, err
	})
}

// refuseCopy returns the error for a database whose original is still in use. evidence says how that is known.
func refuseCopy(e *endpoints.Conns, evidence string) error {
	remedy := "if this is the right database, stop the other one and its relay, and start this relay again; on a clone, " + fault.RemoveRelay + ", and use another NATS server"
	if !usesAnyStream(e) {
		remedy += " or set " + e.Config.Sink(e.System).Stream.Own
	}
	return &fault.Error{What: evidence + ": one of the two is a clone, or an old primary is still running", Remedy: remedy}
}
