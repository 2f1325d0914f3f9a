// Package rowread reads rows as they are committed, together with the facts that say what the reading proves.
package rowread

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/rowversion"
	"outbox-relay/outbox"
)

// Page is the answer about the first of some ids of one table.
type Page struct {
	Rows     map[string]*outbox.Row // by id; an id that is missing has no row
	Answered int                    // how many of the ids, from the front, it answers
	// Snapshot was taken before the rows were read. So they show all that it sees, and a missing row is gone if it sees the insert.
	// It is allocated by itself, so that keeping it doesn't keep the rows.
	Snapshot *outbox.Snapshot
	Now      time.Time // by Postgres's clock
	// Unreadable says that this one of several tables can't be read at present. Only Answered is set then.
	Unreadable bool

	waiting map[string]rowversion.Version // the rows' leftovers, by id
}

// HasOutcome reports whether an outcome for this version of a row waits among the leftovers.
func (p *Page) HasOutcome(row *outbox.Row) bool {
	version, waits := p.waiting[string(row.Event.ID)]
	return waits && (version == rowversion.Version{} || version.Proves(row.Event.RowVersion))
}

// Wanted are rows of one table.
type Wanted struct {
	IDs     []string    // as the relay knows them
	Created pgtime.Span // their creation times, if these are known and tell their partitions
	XIDs    []uint32    // the transaction that has inserted each; nil: all are visible
}

// countVisible returns how many of the rows, from the front, are of transactions that the snapshot sees.
func (w Wanted) countVisible(snapshot *outbox.Snapshot) int {
	for i, xid := range w.XIDs {
		if !snapshot.Visible(xid) {
			return i
		}
	}
	return len(w.IDs)
}

// Reader reads pages of one table, each in one round trip. Not safe for concurrent use.
type Reader struct {
	table   outbox.Table
	mapping mapping.Table
	scanner *mapping.RowScanner
	plans   *postgres.PlanExpiry // of the connection

	// The statements. Those for rows are empty if they depend on the ids. plainRows doesn't look for recorded failures.
	facts, leftovers, rows, plainRows string

	hasRecords bool // the last page has found that leftovers wait, or that failures are recorded
	rowBytes   int  // the average in the last page that had rows
	step       int  // the most ids of the next page; rows beyond a page's bytes are read in vain, so it grows gradually
}

// Limits of Reader.step.
const (
	firstStep = 16
	lastStep  = 1 << 16
)

// NewReader returns the reader of one table. The readers of a connection share plans.
func NewReader(table outbox.Table, plans *postgres.PlanExpiry) *Reader {
	m := table.Mapping()
	waiting := table.Kept("outbox_relay_leftovers") + " where slot = $1 and waiting"
	r := &Reader{table: table, mapping: m, scanner: mapping.NewRowScanner(m), plans: plans, step: firstStep,
		facts:     `select pg_catalog.pg_current_snapshot()::text as before_rows, pg_catalog.clock_timestamp(), exists (select from ` + waiting + `) or ` + m.HasHiddenFailures(),
		leftovers: `select id, coalesce(version, '') from ` + waiting + ` and id = any ($2::text[])`}
	if !table.ByTime {
		r.rows = selectRows(table, m)
		m.Failures = ""
		r.plainRows = selectRows(table, m)
	}
	return r
}

// selectRows returns the query for the rows of the ids $1.
func selectRows(table outbox.Table, m mapping.Table) string {
	l := table.NewList(pgx.NamedArgs{}, "listed", nil)
	scanner := mapping.NewRowScanner(m)
	return scanner.Select("unnest($1::text[]::" + m.KeyType() + "[]) as u(" + l.Key + "), lateral (" + l.Found(scanner.Columns(table.Layout.Columns, "0")) + ") as r")
}

// Read reads the rows of the first ids, until they have so many bytes. The connection
// needs outbox.LookupSettings.
func (r *Reader) Read(ctx context.Context, conn *pgx.Conn, wanted Wanted, bytes int) (*Page, error) {
	ids := wanted.IDs[:min(len(wanted.IDs), r.step, 1+bytes/(r.rowBytes+1))]
	own := make([]string, len(ids))
	for i, id := range ids {
		own[i] = strings.TrimPrefix(id, r.table.Naming.Prefix)
	}
	page := &Page{Rows: make(map[string]*outbox.Row, len(ids)), Snapshot: &outbox.Snapshot{}}
	take := func(id string, row *outbox.Row) {
		if known := r.table.Naming.Name(id); known != id {
			id = known
			row.Event.ID = []byte(known)
		}
		page.Rows[id] = row
	}
	var batch pgx.Batch
	r.plans.QueueDiscard(&batch, time.Now())
	r.queueFacts(&batch, ids, page)
	query := r.plainRows
	hadRecords := r.hasRecords
	if hadRecords {
		query = r.rows
	}
	if query != "" {
		batch.Queue(query, r.mapping.Argument(own...)).Query(func(rows pgx.Rows) (err error) {
			var size int
			page.Answered, size, err = r.scanner.ScanFirst(rows, own, bytes, func(id string, row *mapping.Row) { take(id, (*outbox.Row)(row)) })
			if len(page.Rows) > 0 {
				r.rowBytes = size / len(page.Rows)
			}
			return err
		})
	}
	err := conn.SendBatch(ctx, &batch).Close()
	hasFacts := !page.Now.IsZero() && (!hadRecords || page.waiting != nil)
	switch {
	case err != nil && (!hasFacts || !outbox.Unprintable(err)):
		return nil, fmt.Errorf("read rows of %s: %w", r.table, err)
	case r.hasRecords && !hadRecords:
		return r.Read(ctx, conn, wanted, bytes)
	case err != nil || query == "":
		// The slot can deliver a commit before others see it. Its rows would be searched in every partition, in vain.
		own = own[:min(len(own), wanted.countVisible(page.Snapshot))]
		var rows map[string]*outbox.Row
		rows, page.Answered, err = r.table.CreatedBetween(wanted.Created.Bounds()).FirstRows(ctx, conn, own, bytes)
		clear(page.Rows)
		for id, row := range rows {
			take(id, row)
		}
	}
	r.step = min(max(r.step, 8*page.Answered), lastStep)
	return page, err
}

// queueFacts queues the statements that come before the rows. An outcome that leaves the leftovers meanwhile shows in its row.
func (r *Reader) queueFacts(batch *pgx.Batch, ids []string, page *Page) {
	batch.Queue(r.facts, r.table.Slot).QueryRow(func(row pgx.Row) (err error) {
		var snapshot string
		if err = row.Scan(&snapshot, &page.Now, &r.hasRecords); err == nil {
			*page.Snapshot, err = outbox.ParseSnapshot(snapshot)
		}
		return err
	})
	if !r.hasRecords {
		return
	}
	batch.Queue(r.leftovers, r.table.Slot, ids).Query(func(rows pgx.Rows) error {
		waiting := map[string]rowversion.Version{}
		var id, version string
		_, err := pgx.ForEachRow(rows, []any{&id, &version}, func() error {
			waiting[id] = rowversion.Parse(version)
			return nil
		})
		if err == nil {
			page.waiting = waiting
		}
		return err
	})
}
