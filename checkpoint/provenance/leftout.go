package provenance

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// With OUTBOX_BACKFILL=false, the relay leaves the rows pending that its slot doesn't deliver. The checkpoint has a
// transaction id that is newer than all of them, so a row that is pending again since then can be told apart.

// NoteLeftOut records that pending rows of earlier transactions may be left out. Unless there are new such rows, it
// keeps a record that exists.
func NoteLeftOut(ctx context.Context, conn *pgx.Conn, tables outbox.Table, hasNewRows bool) error {
	_, err := conn.Exec(ctx, `update `+tables.Kept("outbox_relay_checkpoints")+` set left_out_xid = pg_catalog.pg_current_xact_id()
		where slot = $1 and ($2 or left_out_xid is null)`, tables.Slot, hasNewRows)
	return fault.Wrap(err, "record that pending rows are left out")
}

// IsLeftOutSQL returns an SQL boolean: the row e of this table, if it is pending, was left out. Its value is null if the
// row can't be dated. The result is empty if there is no record that can be used.
func (r *Record) IsLeftOutSQL(t outbox.Table) string {
	if age := r.Now.XID - r.leftOutXID; r.leftOutXID == 0 || age < 0 || age > MaxXIDAge {
		return ""
	}
	// leftOutXID has no timestamp, so use the time at which the table last joined or came back.
	at := r.Returns[t.String()]
	if known := r.Find(t); known != nil && known.LeftOut && known.Since.At.After(at) {
		at = known.Since.At
	}
	m := t.Mapping()
	isOlder := m.Predates(uint32(r.leftOutXID), at)
	span, isMeasured := r.LeftOutRows.Tables[t.Layout.OID]
	switch {
	case !isMeasured || r.LeftOutRows.XID != r.leftOutXID:
		return isOlder
	case !span.HasRows:
		return "false"
	}
	// A rewritten row outside the span can still be a left-out one, if the rewrite has converted its time.
	isInSpan := m.Time("created_at") + " between " + postgres.TimeLiteral(span.First) + " and " + postgres.TimeLiteral(span.Last)
	return "(" + isOlder + " and (" + mapping.HasXminBefore(uint32(r.leftOutXID)) + " or " + isInSpan + " or null))"
}

// LeftOutRows says when the left-out rows were created. After a rewrite of their table, only that distinguishes them from old
// rows that the application has made pending again.
type LeftOutRows struct {
	// XID is the transaction id that NoteLeftOut had stored when Tables was measured. Ignore Tables if the stored id differs.
	XID int64 `json:"xid"`
	// Tables is keyed by OID. It lacks the tables that couldn't be read in time.
	Tables map[uint32]CreationSpan `json:"tables"`
}

// CreationSpan has the earliest and the latest creation time of some rows. Both are zero if no row has such a time.
type CreationSpan struct {
	HasRows bool      `json:"rows,omitempty"`
	First   time.Time `json:"first,omitzero"`
	Last    time.Time `json:"last,omitzero"`
}

// measuringTime limits MeasureLeftOutRows, which can read whole tables while events wait.
const measuringTime = time.Second

// MeasureLeftOutRows stores Facts.LeftOutRows, once for each record of NoteLeftOut.
func (r *Record) MeasureLeftOutRows(ctx context.Context, tables []outbox.Table) error {
	if r.LeftOutRows.XID == r.leftOutXID {
		return nil
	}
	measured := LeftOutRows{XID: r.leftOutXID, Tables: map[uint32]CreationSpan{}}
	deadline := time.Now().Add(measuringTime)
	for _, t := range tables {
		isLeftOut := r.IsLeftOutSQL(t)
		left := time.Until(deadline)
		if isLeftOut == "" || t.Mode == outbox.Keep || left < time.Millisecond {
			continue
		}
		// If the error has broken the connection, the write below fails, too.
		if span, err := readPendingSpan(ctx, r.conn, t.Mapping(), isLeftOut+" is not false", left); err == nil {
			measured.Tables[t.Layout.OID] = span
		}
	}
	return r.store(ctx, Facts{LeftOutRows: measured})
}

// readPendingSpan returns when the pending rows e that meet the condition were created.
func readPendingSpan(ctx context.Context, conn *pgx.Conn, t mapping.Table, condition string, timeout time.Duration) (CreationSpan, error) {
	var hasRows bool
	var first, last pgtype.Timestamptz
	created := t.Time("created_at")
	var batch pgx.Batch // it is one transaction
	batch.Queue(`select pg_catalog.set_config('statement_timeout', $1, true)`, fmt.Sprint(timeout.Milliseconds()))
	batch.Queue(`select count(*) > 0, min(created)::timestamptz, max(created)::timestamptz
		from (select case when ` + mapping.IsTimeSet(created, false) + ` then ` + created + ` end as created
			from ` + t.Name + ` e where ` + t.State() + ` = 'pending' and ` + condition + `) pending`).
		QueryRow(func(row pgx.Row) error { return row.Scan(&hasRows, &first, &last) })
	err := conn.SendBatch(ctx, &batch).Close()
	return CreationSpan{HasRows: hasRows, First: first.Time, Last: last.Time}, err
}

// MayHaveLeftOutRows reports whether one of the first rows of the first table may be older than the record of NoteLeftOut.
func (r *Record) MayHaveLeftOutRows(ctx context.Context, conn *pgx.Conn, t outbox.Table) (bool, error) {
	isLeftOut := r.IsLeftOutSQL(t)
	if isLeftOut == "" {
		return false, nil
	}
	found, err := postgres.Value[bool](ctx, conn, `select exists (select
		from (select `+isLeftOut+` as is_left_out from `+t.String()+` e limit 1000) first_rows where is_left_out is not false)`)
	return found, fault.Wrap(err, "look for old rows of %s", t)
}
