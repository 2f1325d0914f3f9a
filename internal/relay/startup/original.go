package startup

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// originalGrace is how long the relay of the original may keep answering. After a failover, it stops within that time.
const originalGrace = 30 * time.Second

// readIdentity returns what tells this relay's original or copy from other relays.
//
// Servers that come from one image have the same system identifier, and their databases can have the same names and OIDs. So only the
// time of a relay's first start tells their outboxes apart. That matters with OUTBOX_STREAM_MODE=any. With "own", any other relay of the
// stream is a rival.
func readIdentity(ctx context.Context, e *endpoints.Conns) (sink.Identity, error) {
	identity := sink.Identity{Server: digestToken(e.System.Started)}
	if !usesAnyStream(e) {
		return identity, nil
	}
	recorded, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if errors.Is(err, pgx.ErrNoRows) {
		return identity, nil
	}
	if err == nil && !recorded.StartedAt.IsZero() {
		identity.Outbox = digestToken(recorded.StartedAt.UTC().Format(time.RFC3339Nano))
	}
	return identity, err
}

// digestToken returns one token of a subject.
func digestToken(text string) string {
	sum := sha256.Sum256([]byte(text))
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
	identity, err := readIdentity(ctx, e)
	if err != nil {
		return err
	}
	if isRunning, err := findOriginal(ctx, e, identity); !isRunning {
		return err
	}
	e.Report.Board.Raise(problem.SlowStart, problem.PauseSubject,
		"reason", "a relay is still running on another copy of this database: waiting up to "+originalGrace.String()+" for it to stop",
		"remedy", "if this is the right database, stop the other one and its relay; if this is a clone, stop this relay")
	defer e.Report.Board.Clear(problem.SlowStart, problem.PauseSubject)
	began := time.Now()
	return wait.Until(ctx, time.Second, func() (bool, error) {
		isRunning, err := findOriginal(ctx, e, identity)
		if isRunning && time.Since(began) > originalGrace {
			return false, refuseCopy(e, "a relay is still running on another copy of this database, and has answered through NATS")
		}
		return !isRunning, err
	})
}

// findOriginal asks through NATS. With OUTBOX_STREAM_MODE=any, a failure counts as no answer: that mode needs no access to JetStream's API.
func findOriginal(ctx context.Context, e *endpoints.Conns, identity sink.Identity) (isRunning bool, _ error) {
	isRunning, err := e.Client.FindOriginal(ctx, identity)
	if err != nil && ctx.Err() == nil && usesAnyStream(e) {
		e.Report.Log.Info("continuing without knowing whether a relay reads from another copy of this database", "error", err)
		return false, nil
	}
	return isRunning, err
}

// refuseCopy returns the error for a database whose original is still in use. evidence says how that is known.
func refuseCopy(e *endpoints.Conns, evidence string) error {
	remedy := "if this is the right database, stop the other one and its relay, and start this relay again; on a clone, " + fault.RemoveRelay + ", and use another NATS server"
	if !usesAnyStream(e) {
		remedy += " or set " + e.Config.Sink(e.System).Stream.Own
	}
	return &fault.Error{What: evidence + ": one of the two is a clone, or an old primary is still running", Remedy: remedy}
}
