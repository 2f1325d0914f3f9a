package recording

import "time"

const (
	// heldWAL is how many bytes the slot's restart_lsn may lag behind its confirmed LSN on an idle database. If the lag is
	// larger, the relay tries to reduce it: see walRelease.
	heldWAL = 1 << 20
	// To make the slot release old WAL, the relay writes its checkpoint up to releaseTries times, releasePause apart. The
	// slot's restart_lsn can advance only to a running-transactions record, which Postgres writes every 15 to 25 s. The tries
	// last long enough for two such records.
	releaseTries = 6
	releasePause = 10 * time.Second
)

// walRelease makes the slot release old WAL on an idle database, by requesting extra writes of the relay's checkpoint.
//
// Confirming an LSN once is not enough. A confirmation advances restart_lsn by only one step, and each step needs a new
// running-transactions record in WAL. An idle database writes such a record only after a commit. Each extra write supplies both
// a commit and a confirmation. Source: LogicalIncreaseRestartDecodingForSlot in src/backend/replication/logical/logical.c.
type walRelease struct {
	// tries counts the consecutive checkpoint writes that were made only to release WAL.
	tries int
	// checked is when the slot was last read.
	checked time.Time
	// oldest is the id of the oldest transaction that was open when the relay stopped trying to release WAL. The relay tries
	// again only after that transaction has ended. The field is 0 while the relay is trying.
	oldest uint64
}

// isCheckDue reports whether it is time to measure the WAL that the slot holds. The argument "written" is the time of the checkpoint's
// last write, and oldestOpen is the id of the oldest open transaction.
func (w *walRelease) isCheckDue(written time.Time, oldestOpen uint64, now time.Time) bool {
	return now.Sub(written) >= releasePause && now.Sub(w.checked) >= releasePause && oldestOpen != w.oldest
}

// decideToWrite reports whether to write an extra checkpoint now, so that the slot releases old WAL. Such writes don't help while an open
// transaction holds that WAL. So after a few tries, it suspends the writes until the oldest open transaction has ended.
func (w *walRelease) decideToWrite(heldBytes int64, oldestOpen uint64, now time.Time) bool {
	if heldBytes <= heldWAL || w.tries == releaseTries {
		*w = walRelease{checked: now, oldest: oldestOpen}
		return false
	}
	*w = walRelease{checked: now, tries: w.tries + 1}
	return true
}
