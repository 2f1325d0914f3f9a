package pipeline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/sink/message"
)

// row is a row of an outbox. An empty value is NULL.
type row struct {
	id, payload, status, aggregate, due string
	// padding is the number of spaces after the payload.
	padding       int
	attempts      int
	xmin          uint32
	isUnprintable bool
	// isParked is true if the row's own event has failed, and not an earlier one with the same id.
	isParked bool
	// isFollower is true if the row was last parked behind another.
	isFollower bool
	// isReverted is true if a trigger undoes the relay's marks.
	isReverted bool
}

func newRow(id string) row { return row{id: id, payload: "v1", status: "pending", attempts: 1} }

func (r row) edit(c command) row {
	r.payload = cmp.Or(c.text("payload"), r.payload)
	r.status = cmp.Or(c.text("status"), r.status)
	r.aggregate = cmp.Or(c.text("aggregate"), r.aggregate)
	r.due = cmp.Or(c.text("due"), r.due)
	r.padding = cmp.Or(c.number("size"), r.padding)
	r.attempts = cmp.Or(c.number("attempts"), r.attempts)
	r.isUnprintable = c.has("unprintable")
	r.isParked = c.has("parked")
	r.isFollower = r.isFollower || c.has("follower")
	r.isReverted = c.has("reverted")
	return r
}

func (r row) listValues() map[string]string {
	_, ownID := event.CutTable(r.id)
	return map[string]string{"id": ownID, "version": "0", "aggregate_type": "order", "aggregate_id": r.aggregate, "event_type": "created",
		"payload": r.payload + strings.Repeat(" ", r.padding), "headers": "", "status": r.status, "created_at": "1999-12-31 00:00:00+00",
		"due_at": textIf(r.due == "later", "infinity")}
}

// database implements CommitGate, Rows and Catalog.
type database struct {
	story   *story
	columns event.Columns
	rows    map[string]row
	// payloads names each digest by the payload that it stands for.
	payloads  map[rowversion.Digest]string
	checksums map[event.Checksum]string
	// errors has the error of each table that can't be read. It needs mu, since the pipeline reads a locked table again on a timer.
	errors map[string]error
	mu     sync.Mutex
	// pageSize is how many rows of a table one read returns at most.
	pageSize int
	// invisible is a transaction that has committed and that queries don't see yet, or 0. The channel below is closed
	// when they see it.
	invisible uint32
	visible   chan struct{}
	key       string
	decision  tableset.Decision
}

var (
	errDenied   = errors.New("permission denied")
	errEncoding = &pgconn.PgError{Code: pgerrcode.CharacterNotInRepertoire, Message: "invalid byte sequence"}
)

func newDatabase(s *story) *database {
	return &database{story: s, rows: map[string]row{}, payloads: map[rowversion.Digest]string{rowversion.None.Digest: "unknown"},
		checksums: map[event.Checksum]string{}, errors: map[string]error{}, pageSize: math.MaxInt, key: firstKey}
}

func (d *database) runCommand(c command) bool {
	switch c.verb {
	case "old-rows", "update":
		for _, id := range c.ids() {
			r := cmp.Or(d.rows[id], newRow(id)).edit(c)
			r.xmin++
			d.rows[id] = r
		}
	case "delete":
		for _, id := range c.ids() {
			delete(d.rows, id)
		}
	case "table":
		d.mu.Lock()
		defer d.mu.Unlock()
		d.errors[c.args[0].Key] = map[string]error{"locked": errclass.ErrPostponed, "denied": errDenied, "invalid": errEncoding}[c.args[1].Key]
	case "pages":
		d.pageSize = c.number("of")
	case "invisible":
		d.mu.Lock()
		defer d.mu.Unlock()
		d.invisible = d.story.slot.transaction
		d.visible = make(chan struct{})
	case "visible":
		d.mu.Lock()
		defer d.mu.Unlock()
		d.invisible = 0
		close(d.visible)
	case "rotate":
		d.key = c.text("key")
	case "catalog":
		d.decision = map[string]tableset.Decision{"ignore": tableset.Ignore, "leave-pending": tableset.LeavePending, "await": tableset.AwaitTable,
			"restart": tableset.Restart, "lost": tableset.ReportLost}[c.text("says")]
	default:
		return false
	}
	return true
}

// findError returns the error of the id's table.
func (d *database) findError(id string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.errors[tableOf(id)]
}

// readRow passes the row through a decoder, so that its digest is that of an insert with the same values.
func (d *database) readRow(r row) *mapping.Row {
	decoded := decoder.New(tableOIDs[tableOf(r.id)], d.columns, event.Proof{})
	relation, insert := encodeInsert(r, "")
	for _, message := range [][]byte{encodeBegin(100), relation, insert} {
		if _, err := decoded.Decode(message); err != nil {
			d.story.t.Error(err)
		}
	}
	e := decoded.Event
	e.ID = []byte(r.id)
	e.Position = event.Position{}
	e.XID = 0
	e.Commit = time.Time{}
	e.RowVersion = rowversion.Version{Digest: decoded.Version().Digest, Xmin: r.xmin}
	d.payloads[e.RowVersion.Digest] = r.payload + textIf(r.due == "later", "-later")
	d.checksums[e.Checksum()] = r.payload
	return &mapping.Row{Event: e, Digest: e.RowVersion.Digest, Unprintable: textIf(r.isUnprintable, "unprintable")}
}

// insertRow also reads the row, so that its digest has a name.
func (d *database) insertRow(r row) {
	d.rows[r.id] = r
	d.readRow(r)
}

func (d *database) nameDigest(digest rowversion.Digest) string {
	return cmp.Or(d.payloads[digest], "of no row")
}

func (d *database) readPage(ids []string) (rows map[string]*mapping.Row, answered int) {
	rows = map[string]*mapping.Row{}
	answered = min(len(ids), d.pageSize)
	for _, id := range ids[:answered] {
		if r, exists := d.rows[id]; exists && r.xmin != d.invisible {
			rows[id] = d.readRow(r)
		}
	}
	return rows, answered
}

func (d *database) takeSnapshot() *outbox.Snapshot {
	snapshot, err := outbox.ParseSnapshot(fmt.Sprintf("1:%d:%s", d.story.slot.transaction+1, textIf(d.invisible != 0, fmt.Sprint(d.invisible))))
	if err != nil {
		d.story.t.Error(err)
	}
	return &snapshot
}

func (d *database) Admits(xid uint32, _ pglogrepl.LSN) bool {
	invisible, _ := d.findInvisible()
	return xid == 0 || xid != invisible
}

func (d *database) findInvisible() (xid uint32, visible <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.invisible, d.visible
}

func (d *database) Await(ctx context.Context, xid uint32, _ pglogrepl.LSN) error {
	invisible, visible := d.findInvisible()
	if xid == 0 || xid != invisible {
		return d.story.countCall("Await")
	}
	// The background flush begins to wait while the reader still handles the step's WAL. The output needs one order.
	time.Sleep(awaitDelay)
	if err := d.story.logCall("wait until %d is visible", xid); err != nil {
		return err
	}
	return awaitClosed(ctx, visible)
}

const awaitDelay = time.Nanosecond

func awaitClosed(ctx context.Context, c <-chan struct{}) error {
	select {
	case <-c:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (d *database) States(ctx context.Context, ids []string, ifLocked rowread.LockPolicy) (map[string]outbox.RowState, error) {
	if ifLocked == rowread.WaitForLock && errors.Is(d.findError(ids[0]), errclass.ErrPostponed) {
		<-ctx.Done()
		return nil, context.Cause(ctx)
	}
	if err := cmp.Or(d.story.countCall("States"), d.findError(ids[0])); err != nil {
		return nil, err
	}
	states := map[string]outbox.RowState{}
	for _, id := range ids {
		if r, exists := d.rows[id]; exists {
			version := textIf(d.columns.FollowsRows, d.readRow(r).Event.RowVersion.String())
			states[id] = outbox.RowState{Status: r.status, Attempts: r.attempts, Version: version, IsFollower: r.status == "failed" && r.isFollower}
		}
	}
	return states, nil
}

// Columns says that the table has no column named "headers".
func (d *database) Columns(_ string, names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return name == "headers" })
}

func (d *database) Fill(_ context.Context, e *event.Event, columns []string) error {
	r, exists := d.rows[string(e.ID)]
	switch err := d.story.logCall("read %s of %s", columns, e.ID); {
	case err != nil:
		return err
	case !exists:
		return outbox.ErrNoRow
	case r.isUnprintable:
		return errEncoding
	}
	for _, column := range columns {
		*d.columns.Find(e, column) = []byte(r.listValues()[column])
	}
	return nil
}

func (d *database) HasFailed(_ context.Context, e *event.Event) (bool, error) {
	return d.rows[string(e.ID)].isParked, d.story.countCall("HasFailed")
}

func (d *database) IsParkedByHand(ctx context.Context, e *event.Event) (bool, error) {
	return d.HasFailed(ctx, e)
}

func (d *database) SampleSubjects(context.Context, message.Config) ([]rowread.SubjectSample, error) {
	return nil, errors.ErrUnsupported
}

func (d *database) FailsAlone(err error) bool { return errors.Is(err, errDenied) }

func (d *database) Decide(_ context.Context, commit pglogrepl.LSN, _ decoder.OtherTable, _ tableset.Name) (tableset.Decision, *outbox.Snapshot, error) {
	return d.decision, d.takeSnapshot(), d.story.logCall("ask the catalog about a table of %d", uint64(commit))
}

func (d *database) Secrets(_ context.Context, tables []outbox.Table) (map[uint32]event.Proof, *outbox.Snapshot, error) {
	proofs := map[uint32]event.Proof{}
	for _, table := range tables {
		proofs[table.Layout.OID] = event.Proof{Secret: []byte(d.key)}
	}
	return proofs, d.takeSnapshot(), d.story.logCall("read the keys")
}

func (d *database) MarkDeferred(_ context.Context, table outbox.Table) error {
	return d.story.logCall("ask for the deferred events of %s", table.Name)
}

func (d *database) Read(ctx context.Context, query rowread.Query) ([]*rowread.Page, error) {
	if err := d.Await(ctx, query.AwaitedXID, 0); err != nil {
		return nil, err
	}
	var pages []*rowread.Page
	var lists []string
	var failure error
	for _, w := range query.Tables {
		page := &rowread.Page{Unreadable: true, Cause: d.findError(w.IDs[0]), Answered: len(w.IDs)}
		if page.Cause == nil {
			page = &rowread.Page{Snapshot: d.takeSnapshot(), Now: time.Now()}
			page.Rows, page.Answered = d.readPage(w.IDs)
		}
		if query.IfLocked == rowread.LeaveToBackfill && !errors.Is(page.Cause, errclass.ErrPostponed) {
			failure = cmp.Or(failure, page.Cause)
		}
		pages = append(pages, page)
		lists = append(lists, formatIDs(w.IDs))
	}
	d.story.out.add("read %s%s", strings.Join(lists, " and "), textIf(query.IfLocked == rowread.WaitForLock, ", waiting for any lock"))
	return pages, failure
}

func (d *database) WriteChanges(_ context.Context, changes rowread.Changes, recorded rowread.Span) error {
	var saved []string
	for _, position := range slices.SortedFunc(maps.Keys(changes), event.Position.Compare) {
		saved = append(saved, d.nameDigest(changes[position])+" for "+formatPosition(position))
	}
	forgotten := "; forget those after " + formatPosition(recorded.After) + " up to " + formatPosition(recorded.Last)
	return d.story.logCall("save version %s%s", strings.Join(saved, ", "), textIf(recorded != rowread.Span{}, forgotten))
}

func (d *database) ExcludeIfReverted(_ context.Context, id string, _ rowversion.Version) (bool, error) {
	return d.rows[id].isReverted, d.story.logCall("check whether a trigger has reverted %s", id)
}

// backlog implements Backlog. It yields two ids at a time.
type backlog struct {
	story *story
	ids   []string
}

func (b *backlog) Snapshot(context.Context) (outbox.Snapshot, error) {
	return *b.story.database.takeSnapshot(), b.story.countCall("Snapshot")
}

func (b *backlog) Next(context.Context, int) ([]string, error) {
	next := b.ids[:min(2, len(b.ids))]
	b.ids = b.ids[len(next):]
	return next, b.story.countCall("Backlog.Next")
}

func (b *backlog) ListUnread() []string { return slices.Sorted(maps.Keys(b.story.database.errors)) }

func (b *backlog) Close() { b.story.out.add("release the snapshot") }
