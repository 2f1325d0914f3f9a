package tableset

import (
	"context"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
)

// follows has the settings that decide what an event is. Matching needs the same events as the session that sent them, so
// the checkpoint has these settings, and they change only while no event is unrecorded. The zero value follows inserts.
type follows struct {
	Rows  bool   `json:"rows"`
	DueAt string `json:"due_at,omitempty"`
	Zone  string `json:"zone,omitempty"` // of the due time; empty: UTC
	// DueAtFirst says that a time which the zone's clocks show twice is due at the first. The release a577305 takes the second.
	DueAtFirst bool `json:"due_at_first,omitempty"`
}

func followsOf(t outbox.Table) follows {
	f := follows{Rows: t.Columns.FollowsRows, DueAt: t.Columns.DueAt}
	if f.DueAt != "" && t.Columns.Zone != nil {
		f.Zone = pgtime.ZoneName(t.Columns.Zone)
		f.DueAtFirst = !t.Columns.DueAtSecond
	}
	return f
}

// keepRecordedFollows makes the session an interim one with its predecessor's settings, if events may be unrecorded.
func (s *Set) keepRecordedFollows() {
	if was := s.recorded; was.unrecorded && was.follows != followsOf(s.first) {
		s.first.Columns.FollowsRows = was.follows.Rows
		s.first.Columns.DueAt = was.follows.DueAt
		if zone, err := pgtime.LoadZone(was.follows.Zone); err == nil && was.follows.DueAt != "" {
			s.first.Columns.Zone = zone
			s.first.Columns.DueAtSecond = !was.follows.DueAtFirst
		}
		s.Table = s.first
		s.Members[0].Table = s.first
		s.Interim = true
	}
}

// HasFollowedRows reports whether the last relay had OUTBOX_FOLLOW=rows.
func (s *Set) HasFollowedRows() bool { return s.recorded.follows.Rows }

// BeginsToFollowRows reports whether the session follows rows, and the checkpoint doesn't say so yet.
func (s *Set) BeginsToFollowRows() bool {
	return s.first.Columns.FollowsRows && !s.recorded.follows.Rows
}

// RecordFollows records the session's settings under an epoch. Older checkpoints go, since other events follow them.
// A relay that has published nothing takes over only now: the operator may have marked old rows since its first attempt.
func (s *Set) RecordFollows(ctx context.Context, epoch int64) error {
	now := followsOf(s.first)
	t := s.first
	if now == s.recorded.follows {
		return nil
	}
	var value *follows
	if now.Rows {
		value = &now
	}
	claimed, err := postgres.Value[bool](ctx, s.conn, `with changed as (update `+t.Kept("outbox_relay_checkpoints")+` set follows = $3,
			started_at = case when message_id is null and ordinal = 0 and backfilled = 0 then now() else started_at end where slot = $1 and epoch = $2 returning slot),
		older as (delete from `+t.Kept("outbox_relay_history")+` h using changed where h.slot = changed.slot)
		select exists (select from changed)`, t.Slot, epoch, value)
	switch {
	case err != nil:
		return fault.Wrap(err, "record what slot %s follows", t.Slot)
	case !claimed:
		return checkpoint.ErrSuperseded
	}
	s.recorded.follows = now
	return nil
}
