package recording

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/outbox"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/replication"
)

const (
	// heldWAL is how far the slot's restart_lsn may stay behind its confirmed LSN while the database rests.
	heldWAL = 1 << 20
	// releaseTries checkpoints, releasePause apart, outlast two records of the running transactions, which come every 15 to 25 s.
	releaseTries = 6
	releasePause = 10 * time.Second
)

// walRelease asks for checkpoints until the slot has let go of old WAL. Postgres moves restart_lsn one step for each confirmation, to a
// record of the running transactions that was decoded after the last step. A quiet database writes such a record only after a commit.
//
// Source: LogicalIncreaseRestartDecodingForSlot in src/backend/replication/logical/logical.c.
type walRelease struct {
	tries  int
	looked time.Time
	oldest uint64 // the oldest open or next transaction when the tries ended; 0: they haven't
}

// isDue reports whether to write a checkpoint for that. An open transaction can hold the WAL for good, so after some tries it waits for
// a transaction to end.
func (w *walRelease) isDue(ctx context.Context, db *endpoints.Database, state outbox.State, at recordedAt) (bool, error) {
	oldest := state.Snapshot.Oldest()
	if time.Since(at.written) < releasePause || time.Since(w.looked) < releasePause || oldest == w.oldest {
		return false, nil
	}
	slot, err := replication.ReadSlot(ctx, db.SQL, db.Table.Slot)
	if err != nil {
		return false, err
	}
	if slot.Confirmed <= slot.Restart+pglogrepl.LSN(heldWAL) || w.tries == releaseTries {
		*w = walRelease{looked: time.Now(), oldest: oldest}
		return false, nil
	}
	*w = walRelease{looked: time.Now(), tries: w.tries + 1}
	return true, nil
}
