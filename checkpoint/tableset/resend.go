package tableset

import (
	"context"
	"maps"

	"github.com/jackc/pglogrepl"
)

// NoteResend records that the relay is about to send events up to this LSN again, because the stream has lost messages. If a
// table is unusable then, Decide has the relay wait for it.
//
// Call it before moving the checkpoint back, so that a crash in between loses nothing.
func (s *Set) NoteResend(ctx context.Context, epoch int64, until pglogrepl.LSN) error {
	now, err := readRecord(ctx, s.conn, s.first)
	if err != nil || now.roster == nil {
		return err
	}
	if !maps.Equal(now.roster, s.recorded.roster) {
		return ErrChanged
	}
	for oid, e := range now.roster {
		// A table that was excluded already has lost nothing: its rows are still pending.
		if !e.Excluded {
			now.roster.noteResend(oid, until)
			s.Roster.noteResend(oid, until)
		}
	}
	if err := writeRoster(ctx, s.conn, s.first, epoch, s.recorded.roster, now.roster); err != nil {
		return err
	}
	s.recorded.roster = now.roster
	return nil
}

func (r Roster) noteResend(oid uint32, until pglogrepl.LSN) {
	if e, listed := r[oid]; listed {
		e.ResendsUntil = max(e.ResendsUntil, until)
		r[oid] = e
	}
}
