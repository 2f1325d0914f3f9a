package tableset

import (
	"context"
	"reflect"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/sink/route"
)

// This file keeps the history of settings in the checkpoint's facts.

// These refuse a start that can't tell which events a crashed relay has stored.
var (
	errOtherEvents = refuseMatch("another marker, and its last messages are gone")
	ErrOtherIDs    = refuseMatch("another OUTBOX_COLUMN_ID, and its last messages have other ids")
	// ErrOtherEventsAfterFailover doesn't offer the former variables. The failover may have lost the record of a session that had
	// today's, and its gone messages would then count for rows that were never sent.
	ErrOtherEventsAfterFailover = &fault.Error{
		What:   "the marker has changed around a failover, and the last messages are gone: it isn't known which events they were",
		Remedy: adoptStreamEnd}
)

const adoptStreamEnd = "run `outbox-relay adopt --stream-end`, which loses nothing: these events can repeat, or be parked as duplicates"

// RefuseOtherEvents returns the refusal for gone messages that a relay with another marker may have sent.
func RefuseOtherEvents(hasFailedOver bool) error {
	if hasFailedOver {
		return ErrOtherEventsAfterFailover
	}
	return errOtherEvents
}

func refuseMatch(why string) error {
	return &fault.Error{What: "the last relay didn't stop cleanly and had " + why + ": it isn't known which events they were",
		Remedy: "unless the database was restored, start once with the former variables, run `outbox-relay wait`, and stop with SIGTERM; " +
			"or " + adoptStreamEnd}
}

// Earlier describes the relays before a start, as far as they decide which rows it may publish.
type Earlier struct {
	HasCheckpoint bool
	// FollowedRows is true if the last relay had OUTBOX_FOLLOW=rows.
	FollowedRows bool
	// Formers is empty if the settings have never changed in such a way, or if an operator has consented.
	Formers []Former
	// HasNewFormer is true if the last of the Formers has the settings of the last relay.
	HasNewFormer bool
	// Digest identifies the last relay's settings.
	Digest string
	// Change compares them with the configured ones.
	Change Change
	// Source is the last relay's OUTBOX_SOURCE, or empty if that is unknown.
	Source string
}

// HasKeptRows reports whether one of the Formers had OUTBOX_AFTER_PUBLISH=keep.
func (e Earlier) HasKeptRows() bool {
	return slices.ContainsFunc(e.Formers, func(f Former) bool { return f.Lost.Keeps })
}

func (r record) describeEarlier(configured outbox.Table) Earlier {
	earlier := Earlier{HasCheckpoint: r.database != "", FollowedRows: r.follows.Rows, Change: r.history.findChange(settingsOf(configured))}
	earlier.Formers, earlier.HasNewFormer = r.history.listFormers(settingsOf(configured).States, Former{Until: r.written, Database: r.database})
	for i := range earlier.Formers {
		former := &earlier.Formers[i]
		if former.Database != r.database || r.written.XID-former.Until.XID > provenance.MaxXIDAge {
			former.Until.XID = 0
		}
	}
	if last := r.history.Last; last != nil {
		earlier.Digest = last.Settings.States.digest()
		earlier.Source = last.Source
	}
	return earlier
}

// ReadEarlier compares the configured settings with those in the checkpoint.
func ReadEarlier(ctx context.Context, conn *pgx.Conn, configured outbox.Table) (Earlier, error) {
	r, err := readRecord(ctx, conn, configured)
	return r.describeEarlier(configured), err
}

// Earlier is ReadEarlier as of Load.
func (s *Set) Earlier() Earlier { return s.earlier }

// AsConfigured is Usable with today's tables and settings, which those of an interim session need not be.
func (s *Set) AsConfigured() outbox.Table {
	if !s.configured.Several() {
		return s.configured
	}
	return s.configured.WithTables(s.upcoming.additional)
}

// ListUpcomingBacklogs is ListBacklogsDue for the tables of AsConfigured.
func (s *Set) ListUpcomingBacklogs() []uint32 { return s.upcoming.backlogsDue }

// Change compares the session's settings with those of the last one.
func (s *Set) Change() Change { return s.recorded.history.findChange(settingsOf(s.first)) }

// needsInterim reports whether messages that were made with other settings may be unrecorded. With OUTBOX_STREAM_MODE=any, no
// session could find them.
func (r record) needsInterim(t outbox.Table) bool {
	return r.unrecorded && r.stream != route.AnyStream && r.history.findChange(settingsOf(t)) != Change{}
}

// UnfinishedBackfill returns the tables to which the last session has limited its backfill. It is nil if that is not known.
func (s *Set) UnfinishedBackfill() []uint32 {
	if last := s.recorded.history.Last; last != nil {
		return last.BackfillOnly
	}
	return nil
}

// RecordSettings records the session's settings and source, the tables to which its backfill is limited, and the former settings
// whose rows may still look pending. Call it after Begin, and before the checkpoint's phase changes.
//
// An interim session keeps the recorded settings, since their messages are still unrecorded.
func (s *Set) RecordSettings(ctx context.Context, source string, backfillOnly []uint32, formers []Former) error {
	was := s.recorded.history
	today := settingsOf(s.first)
	next := history{Last: &lastSession{Settings: today, Source: source}, Formers: formers, Consent: was.Consent}
	switch {
	case s.Interim && was.Last == nil:
		return nil
	case s.Interim:
		next.Last.Settings = was.Last.Settings
		next.Formers = was.Formers
		if s.Change().Messages { // it may have to send the rest of a batch
			next.Last.Settings.Message = mixedMessages
		}
	case was.Consent == today.States.digest(), s.earlier.Digest != today.States.digest():
		next.Consent = ""
	}
	next.Last.BackfillOnly = backfillOnly
	if reflect.DeepEqual(next, was) {
		return nil
	}
	return s.writeHistory(ctx, next)
}

// writeHistory leaves a consent alone that was given since the record was read. If the messages change, it deletes the older
// checkpoints: the messages after them could no longer be matched. If the ids change, it deletes the list of recent messages.
func (s *Set) writeHistory(ctx context.Context, next history) error {
	t := s.first
	members := map[string]any{"settings": next.Last, "former_settings": next.Formers}
	if next.Consent != s.recorded.history.Consent {
		members["consent"] = next.Consent
	}
	isClaimed, err := postgres.Value[bool](ctx, s.conn, `with changed as (update `+t.Kept(postgres.CheckpointsTable)+` set facts = facts || $3::jsonb
			where slot = $1 and epoch = $2 returning slot),
		older as (delete from `+t.Kept("outbox_relay_history")+` h using changed where h.slot = changed.slot and $4::bool),
		recent as (delete from `+t.Kept(postgres.RecentTable)+` r using changed where r.slot = changed.slot and $5::bool)
		select exists (select from changed)`, t.Slot, s.epoch(), members, s.Change() != Change{}, s.Change().IDs)
	if err == nil && !isClaimed {
		return checkpoint.ErrSuperseded
	}
	return fault.Wrap(err, "record the settings of slot %s", t.Slot)
}

// ForgetWaitingVersions lets the rows whose outcomes wait among the leftovers be deleted without a comparison, if their versions were
// made with other settings. It returns their number. Call it before RecordSettings.
//
// With OUTBOX_FOLLOW=inserts, a version is only a digest of the message, and no row has such a version under today's settings. So
// these rows would stay, and a backfill would publish them again. With rows, an edit is an event, and xmin shows that there was none.
func (s *Set) ForgetWaitingVersions(ctx context.Context) (int64, error) {
	t := s.first
	if !s.Change().Messages || t.Mode != outbox.Delete || t.Columns.FollowsRows || s.earlier.FollowedRows {
		return 0, nil
	}
	tag, err := s.conn.Exec(ctx, `update `+t.Kept("outbox_relay_leftovers")+` set version = null where slot = $1 and waiting and version <> $3
		and exists (select from `+t.Kept(postgres.CheckpointsTable)+` where slot = $1 and epoch = $2)`, t.Slot, s.epoch(), rowversion.DontMark.String())
	return tag.RowsAffected(), fault.Wrap(err, "update the leftovers of slot %s", t.Slot)
}

// RecordConsent lets the next start with these settings publish the rows of all former ones. A relay may be running.
func RecordConsent(ctx context.Context, conn *pgx.Conn, configured outbox.Table) error {
	_, err := conn.Exec(ctx, `update `+configured.Kept(postgres.CheckpointsTable)+` set facts = facts || pg_catalog.jsonb_build_object('consent', $2::text)
		where slot = $1`, configured.Slot, settingsOf(configured).States.digest())
	return fault.Wrap(err, "record the consent for slot %s", configured.Slot)
}
