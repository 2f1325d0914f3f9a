package provenance

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/sink/route"
)

// Record is the facts with their checkpoint.
type Record struct {
	Facts
	Now          Moment    // of the reading, with the checkpoint's sequence
	HasPublished bool      // the relay has, by its checkpoint
	StartedAt    time.Time // the relay's first run; zero if that is not recorded
	// IsCopied is true if the relay last ran in the same cluster, but with a different database or checkpoint table. That happens after a
	// dump is restored, or a database is created from a template.
	IsCopied bool

	// leftOutXID is the record of NoteLeftOut, or 0 if there is none.
	leftOutXID int64
	// gapState is the result of gapStateSQL when the facts were read. changeGaps uses it to detect a concurrent write.
	gapState string
	// presentOID is the OID of the database that was read.
	presentOID uint32

	conn   *pgx.Conn
	tables outbox.Table
}

// NewEmpty returns a record without facts. Its writes do nothing until the slot has a checkpoint.
func NewEmpty(conn *pgx.Conn, tables outbox.Table) *Record {
	return &Record{conn: conn, tables: tables}
}

// Read returns the facts. The error is pgx.ErrNoRows if the slot has no checkpoint.
func Read(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (*Record, error) {
	r := NewEmpty(conn, tables)
	var database string
	var started pgtype.Timestamptz
	err := conn.QueryRow(ctx, `select facts, `+gapStateSQL+`,
			`+postgres.CheckpointDatabase+`, `+postgres.DatabaseOID+`,
			pg_catalog.clock_timestamp(), pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text::bigint, stream_sequence,
			message_id is not null or ordinal > 0 or backfilled > 0, started_at,
			coalesce(left_out_xid::text::bigint, 0)
		from `+tables.Kept(postgres.CheckpointsTable)+` c`+postgres.WhereSlot("$1"), tables.Slot).
		Scan(&r.Facts, &r.gapState, &database, &r.presentOID, &r.Now.At, &r.Now.XID, &r.Now.Sequence, &r.HasPublished, &started, &r.leftOutXID)
	if err != nil {
		return nil, fault.Wrap(err, "read the facts of slot %s", tables.Slot)
	}
	r.StartedAt = started.Time
	cluster, _, _ := strings.Cut(database, " ")
	hasOtherOID := r.DatabaseOID != 0 && r.DatabaseOID != r.presentOID
	r.IsCopied = strings.HasPrefix(r.Database, cluster+" ") && (r.Database != database || hasOtherOID)
	if r.Database != database {
		r.forgetDatabase()
		r.Database = database
	}
	return r, nil
}

// store updates only the JSON keys whose fields are set in changed, because the relay and an operator's command can write at the same
// time.
func (r *Record) store(ctx context.Context, changed Facts) error {
	_, err := r.conn.Exec(ctx, `update `+r.tables.Kept(postgres.CheckpointsTable)+` set facts = facts || $2 where slot = $1`, r.tables.Slot, changed)
	return fault.Wrap(err, "record the facts of slot %s", r.tables.Slot)
}

// NoteStart records what has changed since the last start. The caller holds the slot.
func (r *Record) NoteStart(ctx context.Context, s Start) error {
	if len(r.Tables) == 0 && r.HasPublished {
		s.Earlier = &Moment{At: r.StartedAt}
	}
	before, err := json.Marshal(r.Tables)
	r.noteStart(s)
	after, unencoded := json.Marshal(r.Tables)
	if err = errors.Join(err, unencoded); err != nil || slices.Equal(before, after) && r.DatabaseOID == r.presentOID {
		return err
	}
	return r.store(ctx, Facts{Database: r.Database, DatabaseOID: r.presentOID, Tables: r.Tables, Accepted: r.Accepted})
}

// StoreOutOfLine moves the facts and the other large values of the checkpoint to its TOAST table, so that no later update
// copies them. An old snapshot keeps all versions of the row, and whenever they have filled a page, Postgres reads them all to
// check the primary key. Unlike a second table, this changes nothing for older releases.
//
// Postgres applies the table's toast_tuple_target only to a row that has over 2 kB, or that has a value out of line
// already. So the facts are padded for a moment.
//
// Source: heap_update in src/backend/access/heap/heapam.c, and _bt_check_unique in src/backend/access/nbtree/nbtinsert.c.
func (r *Record) StoreOutOfLine(ctx context.Context) error {
	var batch pgx.Batch // it is one transaction
	for _, facts := range []string{`facts || pg_catalog.jsonb_build_object('padding', pg_catalog.repeat(' ', 8192))`, `facts - 'padding'`} {
		batch.Queue(`update `+r.tables.Kept(postgres.CheckpointsTable)+` set facts = `+facts+` where slot = $1`, r.tables.Slot)
	}
	return fault.Wrap(r.conn.SendBatch(ctx, &batch).Close(), "record the facts of slot %s", r.tables.Slot)
}

// These bound Facts.Streams and Facts.Mappings, which are part of the checkpoint's row.
const (
	maxStreams  = 100
	MaxMappings = 500
)

// NoteStreams records that these streams have acknowledged events, some of them by these mappings.
func (r *Record) NoteStreams(ctx context.Context, names []string, mappings []route.Mapping) error {
	known := len(r.Streams) + len(r.Mappings)
	charset := r.tables.Columns.Charset
	for _, name := range names {
		if !slices.Contains(r.Streams, name) && charset.CanStore([]byte(name)) {
			r.Streams = append(r.Streams, name)
		}
	}
	for _, m := range mappings {
		if !slices.Contains(r.Mappings, m) && charset.CanStore([]byte(m.Subject+m.Stream)) {
			r.Mappings = append(r.Mappings, m)
		}
	}
	if len(r.Streams)+len(r.Mappings) == known {
		return nil
	}
	return r.store(ctx, Facts{
		Streams:  r.Streams[max(0, len(r.Streams)-maxStreams):],
		Mappings: r.Mappings[max(0, len(r.Mappings)-MaxMappings):],
	})
}

// NoteOtherStreams records that the rows up to the next start may have gone to any stream, so that verify doesn't miss their messages.
func (r *Record) NoteOtherStreams(ctx context.Context) error {
	for i := range r.Tables {
		r.Tables[i].Away = true
	}
	return r.store(ctx, Facts{Tables: r.Tables})
}

// NoteFollowersFlagged sets Facts.FlagsFollowers.
func (r *Record) NoteFollowersFlagged(ctx context.Context) error {
	return r.store(ctx, Facts{FlagsFollowers: true})
}
