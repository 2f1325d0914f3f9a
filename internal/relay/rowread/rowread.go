// Package rowread reads rows as they are committed, together with the facts that say what the reading proves.
package rowread

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
)

// Page is the answer about the first of some ids of one table.
type Page struct {
	Rows     map[string]*mapping.Row // by id; an id that is missing has no row
	Answered int                     // how many of the ids, from the front, it answers
	// Snapshot was taken before the rows were read. So they show all that it sees, and a missing row is gone if it sees the insert.
	// It is allocated by itself, so that keeping it doesn't keep the rows.
	Snapshot *outbox.Snapshot
	// Commits has the same snapshot, for the gate.
	Commits outbox.CommitView
	Now     time.Time // by Postgres's clock
	// Unreadable says that this one of several tables can't be read at present. Only Answered is set then, and with WaitForLock
	// also Cause.
	Unreadable bool
	Cause      error

	waiting map[string]rowversion.Version // the rows' leftovers, by id
	bytes   int                           // the size of the rows
	// hasRecords is true if leftovers were waiting, or failures were recorded, before the rows were read.
	hasRecords bool
}

// CountBytes returns the size of the pages' rows.
func CountBytes(pages []*Page) (bytes int) {
	for _, page := range pages {
		bytes += page.bytes
	}
	return bytes
}

// Find returns the row with this id, or nil. The page may be nil, as for an event without a row.
func (p *Page) Find(id string) *mapping.Row {
	if p == nil {
		return nil
	}
	return p.Rows[id]
}

// Answers reports whether the page decides about the wanted row with this index: the row is there, gone or unreadable.
func (p *Page) Answers(wanted Wanted, index int) bool {
	xid := wanted.XIDs[index]
	return index < p.Answered && (xid == 0 || p.Unreadable || p.Snapshot.Visible(xid))
}

// HasOutcome reports whether an outcome for this version of a row waits among the leftovers.
func (p *Page) HasOutcome(row *mapping.Row) bool {
	version, waits := p.waiting[string(row.Event.ID)]
	return waits && (version == rowversion.Version{} || version.Proves(row.Event.RowVersion))
}

// Query asks for a page of each table. The rows are read in order, until they have PageBytes.
type Query struct {
	Tables []Wanted
	// AwaitedXID is a transaction that the first page must show, or 0. It needs LeaveToSweep.
	AwaitedXID uint32
	// LargestEvent is the size in bytes above which a row is returned without its large values.
	LargestEvent int
	IfLocked     LockPolicy
}

// PageBytes limits the total size of the rows that one Query returns.
const PageBytes = 16 << 20

// LockPolicy says what happens if one of several tables is locked. A relay with only one table always waits for it.
type LockPolicy int

const (
	// LeaveToSweep waits for a few seconds, and then returns an unreadable page. It is for OUTBOX_FOLLOW=rows.
	LeaveToSweep LockPolicy = iota
	// LeaveToBackfill does the same, and records that the table needs a backfill. With OUTBOX_BACKFILL=false, it waits without a limit.
	LeaveToBackfill
	// WaitForLock waits without a limit. It is for rows that were published before, which nothing would find later. These rows
	// also get their FormerID.
	WaitForLock
)

// Wanted are rows of one table.
type Wanted struct {
	IDs     []string    // as the relay knows them
	Created pgtime.Span // their creation times, if these are known and tell their partitions
	XIDs    []uint32    // the transaction that has inserted each, or 0 if that is visible
}

// countVisible returns how many of the rows, from the front, are of transactions that the snapshot sees.
func (w Wanted) countVisible(snapshot *outbox.Snapshot) int {
	for i, xid := range w.XIDs {
		if xid != 0 && !snapshot.Visible(xid) {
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
		facts: `select ` + outbox.CommitViewColumns + `, pg_catalog.clock_timestamp() as before_rows,
			exists (select from ` + waiting + `) or ` + m.HasHiddenFailures(),
		leftovers: `select id, coalesce(version, '') from ` + waiting + ` and id = any ($2::text[])`}
	if !table.ByTime {
		r.rows = selectRows(table, m)
		// With OUTBOX_FOLLOW=inserts, a recorded failure counts even if the marker could show it.
		if table.Columns.FollowsRows {
			m.Failures = ""
		}
		r.plainRows = selectRows(table, m)
	}
	return r
}

// selectRows returns the query for the rows of the ids $1.
func selectRows(table outbox.Table, m mapping.Table) string {
	l := table.NewList(pgx.NamedArgs{}, "listed", nil)
	scanner := mapping.NewRowScanner(m)
	return scanner.Select("unnest($1::text[]::" + m.KeyType() + "[]) as u(" + l.Key + "), lateral (" + l.Found(scanner.Columns(table.Layout.Columns)) + ") as r")
}

// Request asks a table's Reader for rows, and takes the result.
type Request struct {
	Reader *Reader
	Wanted Wanted
	// Page takes the rows. It is valid only if Err is nil.
	Page *Page
	Err  error
	// Earlier are the pages whose rows count toward the size limit, too. If they reach it, Page answers no id.
	Earlier []*Page
}

// ReadAll reads the rows of each request's first ids, until they have so many bytes. The requests share a round trip, and each fails
// alone, except that those after a lock conflict get postgres.ErrNotSent. The connection needs outbox.LookupSettings.
func ReadAll(ctx context.Context, conn *pgx.Conn, requests []*Request, bytes int) {
	postgres.ReadUntilLocked(ctx, conn, requests, func(q *Request, send postgres.Send) { q.Err = q.Reader.read(ctx, conn, send, q, bytes) })
}

func (r *Reader) read(ctx context.Context, conn *pgx.Conn, send postgres.Send, q *Request, bytes int) error {
	ids := q.Wanted.IDs[:min(len(q.Wanted.IDs), r.step, 1+bytes/(r.rowBytes+1))]
	own := make([]string, len(ids))
	for i, id := range ids {
		own[i] = strings.TrimPrefix(id, r.table.Naming.Prefix)
	}
	page := q.Page
	*page = Page{Rows: make(map[string]*mapping.Row, len(ids)), Snapshot: &outbox.Snapshot{}}
	hadRecords := r.hasRecords
	var batch pgx.Batch
	r.plans.QueueDiscard(&batch, time.Now())
	r.queueFacts(&batch, ids, page)
	r.queueRows(&batch, own, q.Wanted.Created).Query(func(rows pgx.Rows) (err error) {
		take := func(id string, row *mapping.Row) { r.addRow(page, id, row) }
		page.Answered, _, err = r.scanner.ScanFirst(rows, own, bytes-CountBytes(q.Earlier), take)
		return err
	})
	err := send(&batch)
	hasFacts := !page.Now.IsZero() && (!hadRecords || page.waiting != nil)
	switch {
	case err != nil && (!hasFacts || !outbox.Unprintable(err)):
		return fmt.Errorf("read rows of %s: %w", r.table, err)
	case page.hasRecords && !hadRecords:
		return r.read(ctx, conn, send, q, bytes)
	case err != nil || r.table.ByTime && page.lacksVisibleRow(q.Wanted):
		err = r.searchRows(ctx, conn, q, own, bytes-CountBytes(q.Earlier))
	}
	if len(page.Rows) > 0 {
		r.rowBytes = page.bytes / len(page.Rows)
	}
	r.step = min(max(r.step, 8*page.Answered), lastStep)
	return err
}

// queueRows queues the query for the rows with the table's own ids. With partitions by time, it looks only where they are expected.
func (r *Reader) queueRows(batch *pgx.Batch, ids []string, created pgtime.Span) *pgx.QueuedQuery {
	switch {
	case r.table.ByTime:
		args := pgx.NamedArgs{}
		l := r.table.CreatedBetween(created.Bounds()).NewList(args, "listed", ids)
		return batch.Queue(r.scanner.Select(l.Unnested()+", lateral ("+l.Found(r.scanner.Columns(r.table.Layout.Columns))+") as r"), args)
	case r.hasRecords:
		return batch.Queue(r.rows, r.mapping.Argument(ids...))
	}
	return batch.Queue(r.plainRows, r.mapping.Argument(ids...))
}

// addRow adds the row with one of the table's own ids to the page.
func (r *Reader) addRow(page *Page, id string, row *mapping.Row) {
	known := r.table.Naming.Name(id)
	if known != id {
		row.Event.ID = []byte(known)
	}
	page.Rows[known] = row
	page.bytes += row.Event.Size()
}

// lacksVisibleRow reports whether the page has found no row for an insert that its snapshot sees.
func (p *Page) lacksVisibleRow(wanted Wanted) bool {
	ids := wanted.IDs[:min(p.Answered, wanted.countVisible(p.Snapshot))]
	return slices.ContainsFunc(ids, func(id string) bool { return p.Rows[id] == nil })
}

// searchRows replaces the rows of the request's page in several round trips. It gets past rows that Postgres can't send, and finds
// those that are in an unexpected partition.
func (r *Reader) searchRows(ctx context.Context, conn *pgx.Conn, q *Request, ids []string, bytes int) error {
	page := q.Page
	clear(page.Rows)
	page.bytes = 0
	// The slot can deliver a commit before others see it. Its rows would be searched in every partition, in vain.
	ids = ids[:min(len(ids), q.Wanted.countVisible(page.Snapshot))]
	rows, answered, err := r.table.CreatedBetween(q.Wanted.Created.Bounds()).FirstRows(ctx, conn, ids, bytes)
	page.Answered = answered
	for id, row := range rows {
		r.addRow(page, id, row)
	}
	return err
}

// queueFacts queues the statements that come before the rows. An outcome that leaves the leftovers meanwhile shows in its row.
func (r *Reader) queueFacts(batch *pgx.Batch, ids []string, page *Page) {
	batch.Queue(r.facts, r.table.Slot).QueryRow(func(row pgx.Row) error {
		err := row.Scan(append(page.Commits.ScanTargets(), &page.Now, &page.hasRecords)...)
		if err == nil {
			r.hasRecords = page.hasRecords
			*page.Snapshot = page.Commits.Snapshot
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
