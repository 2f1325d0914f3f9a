package verify

import (
	"context"
	"time"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
)

// duty says, by the recorded facts, which rows the relay had to publish.
type duty struct {
	tables   map[string]*tableDuty // by the prefix of their ids
	accepted provenance.Moment
	baseXID  uint32 // see entry.order

	// hasEarlierRun says that the stream has messages of a relay from before the facts begin, as after a lost slot or a way back.
	hasEarlierRun bool
	oldestMatched int64 // the lowest order of a row that has its message
}

// tableDuty is the duty for one table.
type tableDuty struct {
	provenance.Table
	clock       provenance.Clock
	hasFacts    bool
	followsRows bool
	remapped    uint64 // messages up to this sequence were made of the rows in another way than now
}

// readDuty takes the facts of the tables. Without them, it knows only when the relay first ran.
func readDuty(ctx context.Context, c *Check, record *provenance.Record) (*duty, error) {
	d := &duty{tables: map[string]*tableDuty{}, accepted: record.Accepted, baseXID: uint32(record.Now.XID), oldestMatched: never}
	for _, table := range c.Table.All() {
		t := &tableDuty{Table: provenance.Table{Began: provenance.Moment{At: record.StartedAt}, LeftOut: !c.Backfill}, followsRows: table.Columns.FollowsRows}
		if known := record.Find(table); known != nil {
			t.Table = *known
			t.hasFacts = true
			t.remapped = known.Remapped
			t.noteUnrecordedChanges(table)
		}
		var err error
		if t.clock, err = provenance.ReadClock(ctx, c.Conn, table, record.Now); err != nil {
			return nil, err
		}
		d.tables[provenance.Prefix(table)] = t
	}
	return d, nil
}

// noteUnrecordedChanges allows for changes since the relay's last start.
func (t *tableDuty) noteUnrecordedChanges(table outbox.Table) {
	if t.Content != provenance.Content(table) {
		t.remapped = 1<<64 - 1
	}
	if t.Away || t.IDColumn != table.Columns.Name("id") {
		t.Since = provenance.Moment{}
	}
	if t.Keeps {
		t.KeptUntil = provenance.Moment{At: time.Now().Add(mapping.MaxSkew)}
	}
}

// tableOf returns the duty for the table of an id. An id of the first table can look as if it had a prefix.
func (d *duty) tableOf(id string) *tableDuty {
	prefix, _ := event.CutTable(id)
	if t := d.tables[prefix]; t != nil {
		return t
	}
	return d.tables[""]
}

// sequences returns the last message before the relay first had a table, and the last one before it had all.
func (d *duty) sequences() (first, last uint64) {
	first = 1<<64 - 1
	for _, t := range d.tables {
		first = min(first, t.Began.Sequence)
		last = max(last, t.Since.Sequence)
	}
	return first, last
}

func (d *duty) traces(row entry) provenance.Row {
	r := provenance.Row{Created: row.created, Xmin: d.baseXID + uint32(row.order)}
	if row.kind == publishedRow {
		r.Finished = row.finished
	}
	return r
}

// explainAbsence returns why the relay may not have had to publish a row. It is empty if the relay had to.
func (d *duty) explainAbsence(row entry) Doubt {
	t := d.tableOf(row.id)
	traces := d.traces(row)
	doubt := d.explainDone(row, t, traces)
	if row.kind == pendingRow {
		doubt = d.explainPending(row, t, traces)
	}
	if isFinal := row.kind == publishedRow || t.Keeps || t.LeftOut; doubt != BeforeRelay && isFinal && !d.accepted.At.IsZero() && t.clock.Compare(traces, d.accepted) != provenance.After {
		return Accepted
	}
	return doubt
}

func (d *duty) explainDone(row entry, t *tableDuty, traces provenance.Row) Doubt {
	insertedAsDone := row.finished == row.created && row.created%1e6 != 0
	wasLeftOut := t.LeftOut && row.created != 0 && row.created < t.Since.At.UnixMicro() // and somebody has marked it since
	switch {
	case insertedAsDone, t.clock.Compare(traces, t.Began) == provenance.Before:
		return BeforeRelay
	case row.has(isForeign | isAttached), wasLeftOut, t.clock.Compare(traces, t.Since) != provenance.After:
		return Uncertain
	}
	return ""
}

func (d *duty) explainPending(row entry, t *tableDuty, traces provenance.Row) Doubt {
	switch {
	case !t.LeftOut || t.followsRows || t.clock.Compare(traces, t.Since) == provenance.After:
		return ""
	case !d.hasEarlierRun && t.clock.IsOldRewrittenRow(traces, t.Began):
		return BeforeRelay
	case t.clock.Compare(traces, t.Began) != provenance.Before:
		return Uncertain
	case d.hasEarlierRun && row.order > d.oldestMatched: // it fell between two slots
		return ""
	}
	return BeforeRelay
}

// mayStayPending reports whether a pending row was left out, or is from a time when the relay kept its rows.
func (d *duty) mayStayPending(row entry) bool {
	t := d.tableOf(row.id)
	traces := d.traces(row)
	wasKept := !t.KeptUntil.At.IsZero() && !t.followsRows && t.clock.CompareWrite(traces, t.KeptUntil) != provenance.After && t.clock.Compare(traces, t.KeptUntil) != provenance.After
	return wasKept || d.explainAbsence(row) != ""
}
