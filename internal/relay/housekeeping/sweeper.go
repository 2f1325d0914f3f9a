package housekeeping

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/sweep"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
)

const (
	sweepEvery = time.Second
	// sweepLimit is the maximum number of pending rows that one search returns, across all tables.
	sweepLimit = 1 << 15
	// sweepShare is the pause after a search for pending rows, as a multiple of the search's duration. It keeps the load on
	// Postgres at about 1% of a core. It applies only if the search found fewer than fewRows rows.
	sweepShare = 100
	fewRows    = 1000
	// slowSweep is the query duration above which a table counts as slow. Slow tables are scheduled separately from quick ones.
	slowSweep = sweepEvery / sweepShare
	// lateSweep is the longest acceptable pause between two searches of a table. The relay reports a longer one as a problem.
	lateSweep = 2 * time.Second
	// planEvery is how often a table's query is planned again, since indexes can be created or dropped at any time.
	planEvery = time.Minute
)

// SweptRows publishes the pending rows that the Sweeper finds. pipeline.Pipeline implements it.
type SweptRows interface {
	// SweepRows publishes the pending rows whose ids the find callback returns. It waits until the results are recorded in
	// Postgres, and returns the number of published rows.
	//
	// The slot may be about to deliver some of the same rows. To avoid sending them twice, SweepRows first lets the slot catch
	// up. It uses the write callback to put a logical message into WAL, and waits until the slot delivers that message. Then it
	// publishes the rows that are still pending.
	//
	// If find is nil, SweepRows only lets the slot catch up.
	SweepRows(ctx context.Context, find func() (idsByTable [][]string), write func(prefix, content string) error) (int, error)
	// TakeCatchUp reports whether the slot has delivered a catch-up request (see postgres.CatchUpPrefix) since the last call.
	TakeCatchUp() bool
}

// Sweeper periodically queries the tables for pending rows that the slot doesn't deliver, and passes them to the pipeline.
// These are scheduled rows that have become due, and rows that were set back to pending. One such search is called a sweep.
//
// The Sweeper has its own connection. A failed sweep is reported and repeated, and doesn't end the session.
type Sweeper struct {
	// CatchingUp lasts from the start of a sweep until one has published all due rows, or has failed. Any goroutine may read it.
	CatchingUp telemetry.Activity

	conns  *endpoints.Conns
	rows   SweptRows
	tables []*sweptTable
	// conn is nil while the sweeper is not connected.
	conn *pgx.Conn
	// hasCaughtUp is true once the relay has read the WAL from before the sweeper started. Until then the sweeper doesn't
	// search: it would mostly find rows that the slot is about to deliver anyway.
	hasCaughtUp bool
	// discarded is when the connection's cached plans were last discarded.
	discarded time.Time
}

// sweptTable holds the query that finds one table's pending rows, and the timings by which that query is scheduled.
type sweptTable struct {
	query sweep.Query
	// planned is when the query was last prepared.
	planned time.Time
	// next is when the query should run again.
	next time.Time
	// took holds the time that Postgres spent on each of the query's last three runs. If a run fails or finds many rows, all
	// three are set to 0, so that the query runs again soon.
	took [3]time.Duration
	// found holds the ids that the current sweep has found.
	found []string
	// err is why the last search has failed, or nil.
	err error
}

// cost estimates how long the table's query takes. It uses the quickest recent run, since a single slow run may be due to other load.
func (t *sweptTable) cost() time.Duration { return slices.Min(t.took[:]) }

// NewSweeper returns a Sweeper for the session's usable tables. The caller must call Step repeatedly, and Close at the end.
func NewSweeper(conns *endpoints.Conns, rows SweptRows) *Sweeper {
	s := &Sweeper{conns: conns, rows: rows}
	for _, table := range conns.DB.Tables.Usable().All() {
		s.tables = append(s.tables, &sweptTable{query: sweep.Query{Table: table}})
	}
	return s
}

// Close closes the connection.
func (s *Sweeper) Close() {
	endpoints.CloseSQL(s.conn)
	s.conn = nil
}

// Step searches the tables that are due for a sweep, and returns the pause before its next call. It waits until the pending
// rows that it found are published, so two sweeps never overlap.
func (s *Sweeper) Step(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	board := s.conns.Report.Board
	if name, _ := s.CatchingUp.Current(); name == "" {
		s.CatchingUp.Begin("sweeping")
	}
	published, err := s.sweepTables(ctx)
	// A search that has reached its limit can publish fewer rows, since the slot delivers some of them.
	if published < sweepLimit/2 {
		s.CatchingUp.End()
	}
	switch {
	case ctx.Err() != nil:
		return 0, context.Cause(ctx)
	case err != nil:
		s.Close()
		board.Raise(problem.RowsUnreadable, "", "error", errclass.WithGrantHint(err))
		return sweepEvery, nil
	}
	// The first call reads no table, so it doesn't show that the problems of an earlier session are over.
	if s.hasCaughtUp {
		board.Clear(problem.RowsUnreadable, "")
	}
	// Don't pause after the first call, which only waits for the slot to catch up. Don't pause after publishing many rows
	// either: there may be more.
	if !s.hasCaughtUp || published >= fewRows {
		s.hasCaughtUp = true
		return 0, nil
	}
	return max(sweepEvery/10, sweepEvery-time.Since(began)), nil
}

func (s *Sweeper) sweepTables(ctx context.Context) (published int, err error) {
	if s.conn == nil || s.conn.IsClosed() {
		settings := outbox.LookupSettings()
		// Planning takes longer than searching a table without pending rows, and that adds up.
		if len(s.tables) > 1 {
			settings["plan_cache_mode"] = "force_generic_plan"
		}
		if s.conn, err = s.conns.ConnectAgain(ctx, "outbox-relay sweep", settings); err != nil {
			return 0, err
		}
	}
	// A plan that was made for a small table gets slow as the table grows.
	if time.Since(s.discarded) >= planEvery {
		if _, err := s.conn.Exec(ctx, "discard plans"); err != nil {
			return 0, fault.Wrap(err, "discard the plans of the sweep")
		}
		s.discarded = time.Now()
	}
	var find func() [][]string
	if s.hasCaughtUp {
		find = func() [][]string { return s.findRows(ctx) }
	}
	return s.rows.SweepRows(ctx, find, func(prefix, content string) error { return postgres.WriteMessage(ctx, s.conn, prefix, content) })
}

// findRows returns the ids of the rows that are pending and due, grouped by table. If a table's query fails, findRows reports
// the error and returns the rows of the other tables.
func (s *Sweeper) findRows(ctx context.Context) (found [][]string) {
	board := s.conns.Report.Board
	isAwaited := s.rows.TakeCatchUp()
	began := time.Now()
	due := slices.DeleteFunc(slices.Clone(s.tables), func(t *sweptTable) bool { return !isAwaited && began.Add(sweepEvery/2).Before(t.next) })
	s.searchFairly(ctx, due)
	for _, t := range due {
		name := t.query.Table.String()
		// A lost connection is not this table's problem. The next call of Step reconnects.
		if t.err != nil && !s.conn.IsClosed() {
			board.Raise(problem.RowsUnreadable, name, "table", name, "error", errclass.Summarize(t.err))
		}
	}
	// Problems are cleared last, since the log reports the end of all when none is left.
	for _, t := range due {
		if t.err != nil {
			continue
		}
		board.Clear(problem.RowsUnreadable, t.query.Table.String())
		t.next = began
		if len(t.found) > 0 {
			found = append(found, t.found)
			t.found = nil
		}
	}
	s.scheduleTables(began)
	return found
}

// searchFairly gives each table an equal share of sweepLimit. If much of the limit stays unused, the tables that have filled their
// shares are searched again, with larger ones.
func (s *Sweeper) searchFairly(ctx context.Context, tables []*sweptTable) {
	room := sweepLimit
	for len(tables) > 0 {
		share := max(room/len(tables), 1)
		s.searchTables(ctx, tables, share)
		var full []*sweptTable
		for _, t := range tables {
			if len(t.found) == share {
				full = append(full, t)
			} else {
				room -= len(t.found)
			}
		}
		if len(full) == len(tables) || room-share*len(full) < sweepLimit/4 {
			return
		}
		tables = full
	}
}

// searchTables searches the tables in one round trip. Those that failed last time go apart, since an error makes pgx prepare all
// statements of its round trip again.
func (s *Sweeper) searchTables(ctx context.Context, tables []*sweptTable, limit int) {
	var working, failing []*sweptTable
	for _, t := range tables {
		if t.err == nil {
			working = append(working, t)
		} else {
			failing = append(failing, t)
		}
	}
	for _, group := range [][]*sweptTable{working, failing} {
		group = s.planTables(ctx, group)
		postgres.ReadTogether(ctx, s.conn, group, func(t *sweptTable, send postgres.Send) { t.found, t.err = t.find(send, limit) })
	}
}

// planTables chooses the tables' queries again if that is due. It returns the tables for which that hasn't failed.
func (s *Sweeper) planTables(ctx context.Context, tables []*sweptTable) []*sweptTable {
	if !slices.ContainsFunc(tables, func(t *sweptTable) bool { return time.Since(t.planned) >= planEvery }) {
		return tables
	}
	var described []outbox.Table
	for _, t := range tables {
		described = append(described, t.query.Table)
	}
	queries, err := sweep.InspectAll(ctx, s.conn, described)
	switch {
	case err == nil:
		for i, t := range tables {
			t.query = queries[i]
			t.planned = time.Now()
		}
		return tables
	case len(tables) == 1:
		tables[0].found = nil
		tables[0].err = err
		return nil
	}
	half := len(tables) / 2
	return slices.Concat(s.planTables(ctx, tables[:half]), s.planTables(ctx, tables[half:]))
}

// find returns the ids of up to limit pending and due rows, and records how long the query took.
func (t *sweptTable) find(send postgres.Send, limit int) ([]string, error) {
	ids, work, err := t.query.Find(send, limit)
	if err == nil && len(ids) < min(limit, fewRows) {
		t.took = [3]time.Duration{t.took[1], t.took[2], work}
	} else {
		t.took = [3]time.Duration{}
	}
	return ids, err
}

// scheduleTables sets the time of the next search for each table that was just searched. It also reports tables that are
// searched too rarely.
//
// To limit the load on Postgres, the pause grows with the total time that the tables' queries take. Quick and slow tables have
// separate totals, so that a slow table doesn't delay the quick ones.
func (s *Sweeper) scheduleTables(swept time.Time) {
	costs := map[bool]time.Duration{}
	for _, t := range s.tables {
		costs[t.cost() > slowSweep] += t.cost()
	}
	board := s.conns.Report.Board
	var late []string
	for _, t := range s.tables {
		pause := sweepShare * costs[t.cost() > slowSweep]
		if t.next.Equal(swept) {
			t.next = swept.Add(pause)
		}
		name := t.query.Table.String()
		switch {
		case pause <= lateSweep:
		case !t.query.Indexed || t.cost() > slowSweep:
			late = append(late, name)
			board.Raise(problem.SweepLate, name, "table", name, "duration", pause.Round(time.Second))
		case !slices.Contains(late, ""):
			late = append(late, "")
			board.Raise(problem.SweepLate, "", "duration", pause.Round(time.Second),
				"remedy", "the searches of all tables add up: end old transactions and vacuum the tables, or accept the delay, which new rows don't have")
		}
	}
	board.ClearOthers(problem.SweepLate, late...)
}
