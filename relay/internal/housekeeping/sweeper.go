package housekeeping

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/sweep"
	"outbox-relay/outbox"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/errclass"
)

const (
	sweepEvery = time.Second
	sweepLimit = 1 << 15 // rows of one request
	// sweepShare is how much longer than a sweep with few rows the pause after it is, so that they take 1% of a core.
	sweepShare = 100
	fewRows    = 1000
	slowSweep  = sweepEvery / sweepShare // a table whose sweep takes longer doesn't slow down the quick ones
	lateSweep  = 2 * time.Second         // a longer pause is a problem
	planEvery  = time.Minute             // an index can be created or dropped at any time
)

// SweptRows publishes the rows that a sweep finds.
type SweptRows interface {
	// SweepRows calls find, and publishes those of its rows that are still pending once all earlier inserts are handled. It calls
	// write with a logical message to put into WAL, and returns when the rows are recorded, with their number. Without find, it
	// only waits for the earlier inserts.
	SweepRows(ctx context.Context, find func() (idsByTable [][]string), write func(prefix, content string) error) (int, error)
	// TakeMark reports whether a command has begun to wait for the relay since the last call.
	TakeMark() bool
}

// Sweeper has the rows published that are pending and due, and that the slot doesn't deliver: they fell due, or are pending again. It
// owns a connection. A step that fails is reported and tried again, and ends no session.
type Sweeper struct {
	conns  *endpoints.Conns
	rows   SweptRows
	tables []*sweptTable
	conn   *pgx.Conn // nil: not connected
	// hasCaughtUp says that the relay has read its first request. Before, most pending rows are still in the slot.
	hasCaughtUp bool
}

// sweptTable is the state of one table's sweep.
type sweptTable struct {
	query   sweep.Query
	planned time.Time        // when the query was prepared
	next    time.Time        // when the next sweep is due
	took    [3]time.Duration // Postgres's work for the latest sweeps with few rows
	trips   [3]time.Duration // the rest of the latest sweeps' time, which is their round trip
}

// cost returns the duration of a sweep. One slow sweep can be the machine's fault, so the quickest counts.
func (t *sweptTable) cost() time.Duration { return slices.Min(t.took[:]) }

// NewSweeper returns the sweeper of a session's usable tables. The caller runs its Step, and then closes it.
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

// Step sweeps the tables whose turn it is, and waits until their rows are published. So at most one request is outstanding.
func (s *Sweeper) Step(ctx context.Context) (time.Duration, error) {
	began := time.Now()
	board := s.conns.Report.Board
	published, err := s.sweepTables(ctx)
	switch {
	case ctx.Err() != nil:
		return 0, context.Cause(ctx)
	case err != nil:
		s.Close()
		board.Raise(problem.RowsUnreadable, "", "error", errclass.WithGrantHint(err))
		return sweepEvery, nil
	}
	board.Clear(problem.RowsUnreadable, "")
	if !s.hasCaughtUp || published >= fewRows { // more may be waiting
		s.hasCaughtUp = true
		return 0, nil
	}
	return max(sweepEvery/10, sweepEvery-time.Since(began)), nil
}

func (s *Sweeper) sweepTables(ctx context.Context) (published int, err error) {
	if s.conn == nil || s.conn.IsClosed() {
		settings := outbox.LookupSettings()
		settings["synchronous_commit"] = "local"
		if s.conn, err = s.conns.ConnectAgain(ctx, "outbox-relay sweep", settings); err != nil {
			return 0, err
		}
	}
	var find func() [][]string
	if s.hasCaughtUp {
		find = func() [][]string { return s.findRows(ctx) }
	}
	return s.rows.SweepRows(ctx, find, func(prefix, content string) error {
		_, err := s.conn.Exec(ctx, `select pg_catalog.pg_logical_emit_message(true, $1::text, $2::text)`, prefix, content)
		return fault.Wrap(err, "ask for swept rows")
	})
}

// findRows returns the ids of pending and due rows, by table. A table that fails is reported, and stops no other.
func (s *Sweeper) findRows(ctx context.Context) (found [][]string) {
	board := s.conns.Report.Board
	isAwaited := s.rows.TakeMark()
	room := sweepLimit
	began := time.Now()
	for _, t := range s.tables {
		if room == 0 || s.conn.IsClosed() || !isAwaited && began.Add(sweepEvery/2).Before(t.next) {
			continue
		}
		name := t.query.Table.String()
		ids, err := t.find(ctx, s.conn, room)
		if err != nil {
			if !s.conn.IsClosed() { // otherwise the next step connects, or reports why it can't
				board.Raise(problem.RowsUnreadable, name, "table", name, "error", errclass.Summarize(err))
			}
			continue
		}
		board.Clear(problem.RowsUnreadable, name)
		t.next = began
		if len(ids) > 0 {
			found = append(found, ids)
			room -= len(ids)
		}
	}
	s.scheduleTables(began)
	return found
}

// find sweeps the table, and measures that.
func (t *sweptTable) find(ctx context.Context, conn *pgx.Conn, limit int) ([]string, error) {
	if time.Since(t.planned) >= planEvery {
		if _, err := conn.Exec(ctx, "discard plans"); err != nil { // see postgres.PlanExpiry
			return nil, err
		}
		query, err := sweep.Prepare(ctx, conn, t.query.Table)
		if err != nil {
			return nil, err
		}
		t.query = query
		t.planned = time.Now()
	}
	began := time.Now()
	ids, work, err := t.query.Find(ctx, conn, limit)
	if err == nil {
		t.trips = [3]time.Duration{t.trips[1], t.trips[2], time.Since(began) - work}
	}
	if err == nil && len(ids) < min(limit, fewRows) {
		t.took = [3]time.Duration{t.took[1], t.took[2], work}
	} else {
		t.took = [3]time.Duration{}
	}
	return ids, err
}

// scheduleTables sets the next turn of the tables that were swept at this time, and reports those whose rows are late. The quick
// tables share one budget, and the slow ones another.
func (s *Sweeper) scheduleTables(swept time.Time) {
	costs := map[bool]time.Duration{}
	var trips time.Duration
	for _, t := range s.tables {
		costs[t.cost() > slowSweep] += t.cost()
		trips += slices.Min(t.trips[:])
	}
	var late []string
	if trips > lateSweep {
		late = append(late, "")
		s.conns.Report.Board.Raise(problem.SweepLate, "", "duration", trips.Round(time.Second),
			"remedy", "each table takes a round trip: run the relay closer to Postgres")
	}
	for _, t := range s.tables {
		pause := sweepShare * costs[t.cost() > slowSweep]
		if t.next.Equal(swept) {
			t.next = swept.Add(pause)
		}
		name := t.query.Table.String()
		if pause > lateSweep {
			late = append(late, name)
			s.conns.Report.Board.Raise(problem.SweepLate, name, "table", name, "duration", pause.Round(time.Second))
		}
	}
	s.conns.Report.Board.ClearOthers(problem.SweepLate, late...)
}
