package provenance

import (
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// SourceNames are the values of {database} and {slot} in OUTBOX_SOURCE, escaped for a URI. Inboxes know an event by its source, so
// these values stay when the database is renamed, or the outbox moves.
type SourceNames struct {
	Database string `json:"database"`
	Slot     string `json:"slot"`
}

// NewSourceNames escapes each name as one segment of a path, so that a slash in it adds none.
func NewSourceNames(database, slot string) SourceNames {
	return SourceNames{Database: url.PathEscape(database), Slot: url.PathEscape(slot)}
}

// Place identifies a database, and the server that runs it. A checkpoint's facts are copied with the database, and a place tells the
// copy from the original.
type Place struct {
	// Database and DatabaseOID are as in Facts.
	Database    string `json:"database"`
	DatabaseOID uint32 `json:"database_oid"`
	// Timeline and Started are all that distinguishes a physical copy. They also change at a failover or a restart.
	Timeline int32     `json:"timeline"`
	Started  time.Time `json:"started"`
}

func (p Place) isSameDatabase(other Place) bool {
	return p.Database == other.Database && p.DatabaseOID == other.DatabaseOID
}

// EarlierSource has the names in the source of a table's earlier events.
type EarlierSource struct {
	Names SourceNames
	// Slot is the slot whose checkpoint has these names.
	Slot string
	// MayBeCopy is true if the events may be those of another database, from which this one was copied. This one then either replaces
	// the other, or is a new outbox. Only the operator knows which.
	MayBeCopy bool

	present Place
}

// sourceCheckpoint is the part of a checkpoint that decides the source.
type sourceCheckpoint struct {
	slot         string
	facts        Facts
	hasPublished bool
	// isFromThisCluster is true if a relay or adopt has written the checkpoint in the cluster that it is in now.
	isFromThisCluster bool
	timeline          int32
	updatedAt         time.Time
	// present is where the checkpoint is now.
	present Place
}

// FindEarlierSource returns the names that the slot has recorded. For a new slot, it returns those of the slot that has last read
// the same table. The result is nil if there are none. systemID and timeline are the server's.
func FindEarlierSource(ctx context.Context, conn *pgx.Conn, t outbox.Table, today SourceNames, systemID string, timeline int32) (*EarlierSource, error) {
	rows, _ := conn.Query(ctx, `select slot, facts, message_id is not null or ordinal > 0 or backfilled > 0, system_identifier = $3, timeline, updated_at,
			tableoid, `+postgres.DatabaseOID+`, pg_catalog.pg_postmaster_start_time()
		from `+t.Kept(postgres.CheckpointsTable)+` as earlier_source where slot = $1
			or facts -> 'tables' @> pg_catalog.jsonb_build_array(pg_catalog.jsonb_build_object('name', $2::text)) and not pg_catalog.starts_with(slot, $4)
		order by slot = $1 desc, updated_at desc limit 2`, t.Slot, t.String(), systemID, devname.SlotPrefix)
	checkpoints, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (c sourceCheckpoint, _ error) {
		var tableOID uint32
		err := row.Scan(&c.slot, &c.facts, &c.hasPublished, &c.isFromThisCluster, &c.timeline, &c.updatedAt, &tableOID, &c.present.DatabaseOID, &c.present.Started)
		c.present.Database = fmt.Sprint(systemID, " ", tableOID) // as in postgres.CheckpointDatabase
		c.present.Timeline = timeline
		return c, err
	})
	return chooseEarlierSource(checkpoints, t.Slot, today), fault.Wrap(err, "read the source of earlier events")
}

// chooseEarlierSource takes the slot's own checkpoint first, if there is one, and then the table's latest other one.
func chooseEarlierSource(checkpoints []sourceCheckpoint, slot string, today SourceNames) *EarlierSource {
	for _, c := range checkpoints {
		names := c.facts.SourceNames
		switch hasRun := len(c.facts.Tables) > 0 || c.hasPublished; {
		case c.slot == slot && names != nil:
			// A physical copy with the original's slot continues the original's stream, as after a failover.
			return &EarlierSource{Names: *names, Slot: slot, MayBeCopy: !c.belongsToDatabase(), present: c.present}
		case c.slot == slot && hasRun: // with a release that records no names
			return nil
		case c.slot == slot:
			continue
		case names == nil: // A slot's name has no character that needs escaping.
			names = &SourceNames{Database: today.Database, Slot: c.slot}
		}
		return &EarlierSource{Names: *names, Slot: c.slot, MayBeCopy: !c.belongsToDatabase() || !c.belongsToServer(), present: c.present}
	}
	return nil
}

// belongsToDatabase reports whether the checkpoint's relay last ran on this very database, or adopt has moved the outbox here.
func (c sourceCheckpoint) belongsToDatabase() bool {
	f := c.facts
	switch {
	case f.MovedTo != nil && f.MovedTo.isSameDatabase(c.present):
		return true
	case f.MovedTo == nil && f.LastAdoption().AwaitsStart: // The adopt of 1.3.0 records no place.
		return c.isFromThisCluster
	}
	hasSameOID := f.DatabaseOID == 0 || f.DatabaseOID == c.present.DatabaseOID
	return (f.Database == "" || f.Database == c.present.Database) && hasSameOID
}

// belongsToServer reports whether the checkpoint's relay or adopt has run since this server was started or promoted.
func (c sourceCheckpoint) belongsToServer() bool {
	if moved := c.facts.MovedTo; moved != nil && moved.Timeline == c.present.Timeline && moved.Started.Equal(c.present.Started) {
		return true
	}
	return c.timeline == c.present.Timeline && c.updatedAt.After(c.present.Started)
}

// NoteMove records the operator's word that this database replaces the one from which it was copied.
func (s EarlierSource) NoteMove(ctx context.Context, conn *pgx.Conn, t outbox.Table) error {
	t.Slot = s.Slot
	return NewEmpty(conn, t).store(ctx, Facts{MovedTo: &s.present})
}

// NoteSourceNames records the names in the source of the slot's events.
func NoteSourceNames(ctx context.Context, conn *pgx.Conn, t outbox.Table, names SourceNames) error {
	return NewEmpty(conn, t).store(ctx, Facts{SourceNames: &names})
}
