package replication

import (
	"encoding/binary"
	"time"

	"github.com/jackc/pglogrepl"
)

// feedback composes the status messages of a session so that Postgres doesn't use it as a synchronous standby, whatever
// synchronous_standby_names says now or after a reload.
//
// Postgres passes over a walsender whose last flush position is 0, but only a flush position moves the slot. So each confirmed LSN
// is reported as flushed once, and the same write takes the position back. That releases no commit: the LSN lies before the commit
// of its checkpoint, which the real standbys have flushed. They may not have applied it, so that message has the lowest valid write
// and apply positions: among several synchronous standbys, Postgres would pass over a 0.
//
// Source: SyncRepGetCandidateStandbys and SyncRepGetOldestSyncRecPtr in src/backend/replication/syncrep.c; ProcessStandbyReplyMessage
// and WalSndDone in walsender.c.
type feedback struct {
	flushed   pglogrepl.LSN // the slot's confirmed LSN once the walsender has read all messages
	flushedAt time.Time     // when it was reported; zero if the slot began there
	buffer    []byte
}

// compose returns the messages that report the confirmed LSN, valid until the next call. They move the slot unless it was moved less
// than pause ago. Postgres measures its lags against handled. The write position stays short of that, since a walsender sends
// no keepalive once all is written.
func (f *feedback) compose(confirmed, handled pglogrepl.LSN, pause time.Duration, replyRequested bool, now time.Time) []byte {
	f.buffer = f.buffer[:0]
	if confirmed > f.flushed && now.Sub(f.flushedAt) >= pause {
		f.flushed = confirmed
		f.flushedAt = now
		f.appendStatus(pglogrepl.StandbyStatusUpdate{WALWritePosition: 1, WALFlushPosition: confirmed, WALApplyPosition: 1, ClientTime: now})
	}
	handled = max(handled, confirmed)
	f.appendStatus(pglogrepl.StandbyStatusUpdate{WALWritePosition: max(handled-1, confirmed), WALApplyPosition: handled, ClientTime: now, ReplyRequested: replyRequested})
	return f.buffer
}

// postgresEpoch is the time from which the protocol counts.
var postgresEpoch = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// appendStatus appends a CopyData message with the status. pglogrepl can't send it, since it replaces a position of 0.
func (f *feedback) appendStatus(status pglogrepl.StandbyStatusUpdate) {
	const length = 4 + 1 + 4*8 + 1
	b := append(f.buffer, 'd', 0, 0, 0, length, pglogrepl.StandbyStatusUpdateByteID)
	b = binary.BigEndian.AppendUint64(b, uint64(status.WALWritePosition))
	b = binary.BigEndian.AppendUint64(b, uint64(status.WALFlushPosition))
	b = binary.BigEndian.AppendUint64(b, uint64(status.WALApplyPosition))
	b = binary.BigEndian.AppendUint64(b, uint64(status.ClientTime.Sub(postgresEpoch).Microseconds()))
	var reply byte
	if status.ReplyRequested {
		reply = 1
	}
	f.buffer = append(b, reply)
}
