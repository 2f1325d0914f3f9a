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
	// heldWAL is how many bytes the slot's restart_lsn may trail its confirmed LSN on an idle database.
	heldWAL = 1 << 20
	// The recorder writes up to releaseTries checkpoints, releasePause apart. That spans two of Postgres's running-transactions
	// records, which come every 15 to 25 s.
	releaseTries = 6
	releasePause = 10 * time.Second
)

// walRelease asks for extra checkpoints until the slot has released old WAL. Each confirmation advances restart_lsn by only one
// step, to a running-transactions record that was decoded after the previous step. An idle database writes such a record only
// after a commit. Source: LogicalIncreaseRestartDecodingForSlot in src/backend/replication/logical/logical.c.
type walRelease struct {
	tries  int
	looked time.Time
	// oldest is the id of the oldest open transaction at the time when the extra checkpoints last stopped. It is 0 while they
	// are being written.
	oldest uint64
}

// isDue reports whether to write an extra checkpoint now, so that the slot releases old WAL. An open transaction can hold WAL
// indefinitely. So after releaseTries checkpoints, isDue returns false until the oldest transaction has ended.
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
