package inspect

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/skipped"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/postgres"
)

// This file finds rows that are pending although the relay has passed them: an upsert or an admin page has set
// them back, or they came into the table without an insert that the slot delivers. A relay that follows rows sweeps these
// up, and passes only due rows with a marker that its sweep doesn't look for.
//
// No clock decides this. A row was passed if it was pending before a mark in WAL, and is still pending once the checkpoint
// is past that mark.

const (
	maxRows   = 1000 // pending rows that are followed in each table
	namedRows = 20   // ids in a remedy
	// usualDelay is how long most rows are pending. Only rows that take longer cost a mark in WAL.
	usualDelay = 250 * time.Millisecond
	// A row that is written again and again must be pending at so many readings, at this interval.
	busyReadings = 20
	busyInterval = 50 * time.Millisecond
	// patience is how long the relay may take to pass the mark, and maxLag how much WAL it can read in that time.
	patience = 7 * time.Second
	maxLag   = 256 << 20
)

// errBehind says that the relay hasn't reached the mark in time.
var errBehind = &fault.Error{What: "it is behind", Remedy: "run `outbox-relay wait`, which ends when it has caught up"}

// pendingRows are rows of one table that were pending whenever they were read.
type pendingRows struct {
	table        outbox.Table
	condition    string      // in SQL; only rows e that meet it are listed
	ids          [][]byte    // in the database's encoding, which may not convert
	xmins        []string    // the transactions that had written them when they were listed
	mayBeLeftOut bool        // an earlier OUTBOX_BACKFILL=false can be the cause
	undatedSQL   string      // matches the rows e whose age a rewrite hides; empty if age doesn't matter
	sweep        sweep.Query // of the table, if the relay follows rows
}

// FindPassedRows describes the tables with passed rows. It reads about maxPages pages, and the newest rows of larger tables. The
// rows must show their outcomes, and a relay must be running. backfills says that it leaves no rows out on purpose.
func FindPassedRows(ctx context.Context, conn *pgx.Conn, tables outbox.Table, maxPages int, backfills bool) (found []*fault.Error, err error) {
	facts, err := provenance.Read(ctx, conn, tables)
	if err != nil {
		return nil, err
	}
	var pending []pendingRows
	all := tables.All()
	for _, table := range all {
		// The relay's settings count, since this command may lack its variables.
		known := cmp.Or(facts.Find(table), &provenance.Table{})
		isLeftOut := facts.IsLeftOutSQL(table)
		rows := pendingRows{table: table, condition: "true"}
		switch {
		case known.Keeps, isLeftOut == "" && !backfills: // any row may be pending on purpose
			continue
		case isLeftOut != "" && known.Backfills:
			rows.mayBeLeftOut = true
		case isLeftOut != "":
			rows.condition = isLeftOut + " is not true"
			rows.undatedSQL = isLeftOut + " is null"
		}
		pending = append(pending, rows)
	}
	if tables.Columns.FollowsRows {
		if err := limitToUnswept(ctx, conn, pending); err != nil {
			return nil, err
		}
	}
	if pending, err = listPending(ctx, conn, pending, max(maxPages/len(all), 100)); err != nil || len(pending) == 0 {
		return nil, err
	}
	if err := wait.For(ctx, usualDelay); err != nil {
		return nil, err
	}
	if pending, _, err = keepPending(ctx, conn, pending); err != nil || len(pending) == 0 {
		return nil, err
	}
	cp, err := awaitMark(ctx, conn, tables)
	if err != nil {
		return nil, err
	}
	if pending, err = dropAwaitingBackfill(ctx, conn, tables, cp, pending); err != nil {
		return nil, err
	}
	if pending, err = keepPassed(ctx, conn, pending); err != nil {
		return nil, err
	}
	return postgres.ReadEach(ctx, conn, pending, describePassedRows)
}

// selectPending returns a query for the pending rows among these rows e. It leaves out rows whose outcome waits in
// the leftovers. The slot's name is its first parameter.
func selectPending(t outbox.Table, rows, condition string) string {
	return `select pg_catalog.convert_to(` + t.ID("e") + `, pg_catalog.getdatabaseencoding()) as id, e.xmin::text as xmin from ` + rows + `
		where ` + condition + ` and ` + lacksOutcomeSQL(t)
}

// lacksOutcomeSQL returns the condition that the row e is pending, and that no outcome for it waits in the leftovers of the slot $1.
// Without CASE, Postgres searches nearly empty leftovers first, and so for each published row, too.
func lacksOutcomeSQL(t outbox.Table) string {
	m := t.Mapping()
	return m.State() + ` = 'pending' and case when ` + m.Marker() + ` in ('pending', 'failed') then not exists (
		select from ` + t.Kept("outbox_relay_leftovers") + ` l
		where l.slot = $1 and l.id = (` + t.Known(m.ID()) + `) collate "default" and l.waiting offset 0) end`
}

// limitToUnswept changes each table's condition to the due rows that its sweep misses.
func limitToUnswept(ctx context.Context, conn *pgx.Conn, pending []pendingRows) error {
	var tables []outbox.Table
	for _, rows := range pending {
		tables = append(tables, rows.table)
	}
	queries, err := sweep.InspectAll(ctx, conn, tables)
	for i, q := range queries {
		pending[i].sweep = q
		pending[i].condition = q.IsPending() + " is not true and " + q.Table.Mapping().IsDue()
	}
	return err
}

// listPending fills in the rows of each table, and returns the tables that have some.
func listPending(ctx context.Context, conn *pgx.Conn, pending []pendingRows, maxPages int) ([]pendingRows, error) {
	listed, err := postgres.ReadEach(ctx, conn, pending, func(ctx context.Context, conn postgres.Queryer, rows pendingRows) (pendingRows, error) {
		err := rows.list(ctx, conn, maxPages)
		return rows, err
	})
	return dropEmpty(listed), err
}

func dropEmpty(pending []pendingRows) []pendingRows {
	return slices.DeleteFunc(pending, func(rows pendingRows) bool { return len(rows.ids) == 0 })
}

// list finds the pending rows that meet the condition. It reads a table of at most maxPages whole. Of a larger one it reads
// the newest rows, and that many pages, spread over the table.
func (rows *pendingRows) list(ctx context.Context, conn postgres.Queryer, maxPages int) error {
	t := rows.table
	condition := rows.condition
	pages, err := postgres.Value[int](ctx, conn, `select pages::bigint from `+postgres.TableSize("$1::text::regclass")+` size`, t.String())
	if err != nil {
		return fault.Wrap(err, "read the size of %s", t)
	}
	query := selectPending(t, t.String()+` e tablesample system ($2) repeatable (0)`, condition)
	if pages > maxPages {
		query = selectPending(t, t.String()+" e", condition+" and "+t.Mapping().IsAmong(`array(select `+t.ID("e")+` from `+skipped.NewestRows(t)+` where `+t.Mapping().State()+` = 'pending')`)) + ` union all ` + query
	}
	err = conn.QueryRow(ctx, `select array_agg(id), array_agg(xmin) from (select distinct * from (`+query+` limit $3) some_rows) p`,
		t.Slot, min(100, 100*float32(maxPages)/float32(pages)), maxRows).Scan(&rows.ids, &rows.xmins)
	return fault.Wrap(err, "list the pending rows of %s", t)
}

// keepPending returns those of the rows that are still pending, and whether some of these were written since they were listed.
func keepPending(ctx context.Context, conn *pgx.Conn, pending []pendingRows) (kept []pendingRows, written bool, err error) {
	kept, err = postgres.ReadEach(ctx, conn, pending, func(ctx context.Context, conn postgres.Queryer, rows pendingRows) (pendingRows, error) {
		t := rows.table
		differs := false
		among := t.Mapping().IsAmong(decodeIDsSQL("$2"))
		err := conn.QueryRow(ctx, `with present as materialized (`+selectPending(t, t.String()+" e", among)+`)
			select array_agg(id order by id), array_agg(listed.xmin order by id), coalesce(bool_or(listed.xmin <> present.xmin), false)
			from present join unnest($2::bytea[], $3::text[]) as listed (id, xmin) using (id)`,
			t.Slot, rows.ids, rows.xmins).Scan(&rows.ids, &rows.xmins, &differs)
		written = written || differs
		return rows, fault.Wrap(err, "read the pending rows of %s", t)
	})
	return dropEmpty(kept), written, err
}

// keepPassed is keepPending once the relay has passed the mark. A row that was written since may be a new one with the
// same id, which the relay publishes in a moment. A row that upserts keep pending is pending at every reading.
func keepPassed(ctx context.Context, conn *pgx.Conn, pending []pendingRows) ([]pendingRows, error) {
	readings := 0
	err := wait.Until(ctx, busyInterval, func() (done bool, err error) {
		var written bool
		pending, written, err = keepPending(ctx, conn, pending)
		readings++
		return !written || readings == busyReadings, err
	})
	return pending, err
}

// awaitMark writes a mark, and returns the checkpoint once that is past it, or says that a backfill comes first.
func awaitMark(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (cp record.Checkpoint, err error) {
	relay := WatchRelay(conn, tables)
	deadline := time.Now().Add(patience)
	mark, err := relay.Mark(ctx)
	if err != nil {
		return cp, err
	}
	err = relay.Await(ctx, func() (bool, error) {
		if c := relay.Progress.Checkpoint; c != nil {
			cp = *c
		}
		switch {
		case !relay.IsStreaming(), relay.HasRecorded(mark):
			return true, nil
		case mark-cp.Confirmed > maxLag, time.Now().After(deadline):
			return true, errBehind
		}
		return false, nil
	})
	return cp, err
}

// dropAwaitingBackfill removes the tables whose pending rows the relay will publish from the table, or can't get.
func dropAwaitingBackfill(ctx context.Context, conn *pgx.Conn, tables outbox.Table, cp record.Checkpoint, pending []pendingRows) ([]pendingRows, error) {
	state, err := tables.State(ctx, conn)
	if err != nil || cp.Phase != record.Streaming || state.Publication != cp.Publication {
		return nil, err
	}
	roster, err := tableset.ReadRoster(ctx, conn, tables)
	if err != nil {
		return nil, err
	}
	served := map[string]bool{tables.String(): roster == nil}
	for _, e := range roster {
		served[e.Name.String()] = !e.BacklogDue && !e.Excluded && e.LeavesAt == 0
	}
	// A session that has begun since the checkpoint was read may have started a backfill for the roster's tables.
	if cp, err = checkpoint.NewStore(conn, tables).Read(ctx); err != nil || cp.Phase != record.Streaming {
		return nil, err
	}
	return slices.DeleteFunc(pending, func(rows pendingRows) bool { return !served[rows.table.String()] }), nil
}

// decodeIDsSQL returns the text array for a parameter that has pendingRows.ids.
func decodeIDsSQL(parameter string) string {
	return `array(select pg_catalog.convert_from(unnest(` + parameter + `::bytea[]), pg_catalog.getdatabaseencoding()))`
}

// hasUndated reports whether one of the rows meets the condition undatedSQL.
func (rows *pendingRows) hasUndated(ctx context.Context, conn postgres.Queryer) (bool, error) {
	if rows.undatedSQL == "" {
		return false, nil
	}
	m := rows.table.Mapping()
	found, err := postgres.Value[bool](ctx, conn, `select exists (select from `+m.Name+` e where `+m.IsAmong(decodeIDsSQL("$1"))+` and `+rows.undatedSQL+`)`, rows.ids)
	return found, fault.Wrap(err, "read the age of pending rows of %s", rows.table)
}

// describePassedRows returns a fault whose command publishes the first of the rows.
func describePassedRows(ctx context.Context, conn postgres.Queryer, rows pendingRows) (*fault.Error, error) {
	t := rows.table
	n := len(rows.ids)
	ids, err := postgres.Value[[]string](ctx, conn, `select `+decodeIDsSQL("$1"), rows.ids[:min(n, namedRows)])
	if err != nil {
		return nil, fault.Wrap(err, "read the ids of pending rows of %s", t)
	}
	hasUndated, err := rows.hasUndated(ctx, conn)
	if err != nil {
		return nil, err
	}
	for i, id := range ids {
		ids[i] = quote.Shell(t.Naming.Name(id))
	}
	chosen := strings.Join(ids, " --id ")
	count := fmt.Sprintf("%d rows are", n)
	them := "them"
	publish := "to publish them"
	switch {
	case n == 1:
		count = "1 row is"
		them = "it"
	case n >= maxRows:
		count = "at least " + count
	}
	if n > namedRows {
		publish = fmt.Sprintf("to publish a range of them, use replay with --from and --to; for the first %d", namedRows)
	}
	const future = "to have such rows published in future, "
	cause := "only inserts are published, and not rows that an update makes pending"
	prevention := future + "set OUTBOX_FOLLOW=rows"
	switch {
	case t.Columns.FollowsRows:
		cause = "the sweep looks only for the usual value of the marker, which an index finds"
		prevention = future + "write that value, or" + postgres.IndexWarning(t.Layout.Partitioned) + " run " +
			quote.Statement(rows.sweep.CreateIndex()) + " and restart the relay"
	case rows.mayBeLeftOut:
		cause = "OUTBOX_BACKFILL=true doesn't publish the rows that an earlier start has left out, or rows that an update makes pending"
		prevention = "to leave the old rows out, start the relay with OUTBOX_BACKFILL=false again"
	case hasUndated:
		cause = "the table was altered or rewritten, so these may be old rows that OUTBOX_BACKFILL=false has left out, or rows that an update has made pending"
		prevention = "check first which of them are old"
	}
	dismissal := "mark those as published that need no event"
	if t.Mode == outbox.Delete {
		dismissal = "delete those that need no event"
	}
	return &fault.Error{What: fmt.Sprintf("in table %s, %s pending although the relay has passed %s: %s", t, count, them, cause),
		Remedy: fmt.Sprintf("%s; %s; %s, run this as the table's owner (consumers may get some twice): `outbox-relay replay --yes --id %s`",
			prevention, dismissal, publish, chosen),
		Shell: "outbox-relay replay --id " + chosen}, nil
}
