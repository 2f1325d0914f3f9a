// Package verify compares an outbox's rows with its stream's messages. It shares no matching code with the relay.
//
// It reads the rows (rows.go), lets the relay pass their commits, and reads the stream to its end (messages.go). Digests of
// both are sorted by id on disk (entry.go, sorter.go) and compared (join.go). A row without a message is missing only if
// times (horizon.go) or a count (holes.go) rule out every other explanation (judge.go).
package verify

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/streamview"
	"outbox-relay/outbox"
)

// Check is one comparison.
type Check struct {
	Conn     *pgx.Conn // with Settings
	Stream   *streamview.Stream
	Table    outbox.Table  // with all tables of the relay, resolved
	Only     *outbox.Table // the table to check; nil checks all
	From, To time.Time     // rows created in [From, To); zero is no limit
	Backfill bool          // the relay publishes pending rows from before its slot
	// Origin returns the Outbox-Origin-Id of this outbox in a Postgres cluster.
	Origin func(systemID string) string
	// CatchUp waits until the relay has passed every commit so far. It returns false if it gives up.
	CatchUp func(context.Context) (bool, error)
	// AwaitRequests calls CatchUp even if no row is pending, so that earlier replays are in the stream.
	AwaitRequests bool

	rowsRead, messagesRead, compared atomic.Int64
}

// Settings returns the settings that the connection needs.
func Settings() map[string]string {
	settings := outbox.LookupSettings()
	maps.Copy(settings, map[string]string{"enable_tidscan": "on", "statement_timeout": "0", "idle_session_timeout": "0"})
	return settings
}

// Progress returns how many rows and messages were read, and how many of both were compared. It is safe during Run.
func (c *Check) Progress() (rows, messages, compared int64) {
	return c.rowsRead.Load(), c.messagesRead.Load(), c.compared.Load()
}

func (c *Check) isSelected(at int64) bool {
	return (c.From.IsZero() || at >= c.From.UnixMicro()) && (c.To.IsZero() || at < c.To.UnixMicro())
}

// Result is a report with the rows that a repair sends.
type Result struct {
	Report   Report
	CaughtUp bool  // the relay had passed the commits of all rows before the stream's end was read
	Repairs  int64 // the missing rows and, with Check.From, those whose absence was not judged

	repairs *sorter
}

func (r *Result) addRepair(row entry) error {
	r.Repairs++
	return r.repairs.add(row, row.created)
}

// EachRepair visits the ids of these rows, oldest first. It can be called once.
func (r *Result) EachRepair(visit func(id string) error) error {
	return r.repairs.drain(func(row entry) error { return visit(row.id) })
}

// Close removes the temporary files.
func (r *Result) Close() { r.repairs.close() }

// Run compares. The caller closes the result.
func (c *Check) Run(ctx context.Context) (*Result, error) {
	entries := startSorter(ctx)
	defer entries.close()
	r := run{Check: c, rows: rowReader{Check: c, entries: entries}, messages: messageReader{Check: c, entries: entries},
		result: &Result{Report: Report{Stream: c.Stream.Name, Notes: []string{}}, repairs: startSorter(ctx)}}
	for _, step := range []func(context.Context) error{r.readCheckpoint, r.findStart, r.readBoth, r.readRest, r.compare} {
		if err := step(ctx); err != nil {
			r.result.Close()
			return nil, err
		}
	}
	return r.result, nil
}

// run is the state of one Run.
type run struct {
	*Check
	rows          rowReader
	messages      messageReader
	before, after jetstream.StreamInfo // before the first read, and after the last
	result        *Result
}

func (r *run) readCheckpoint(ctx context.Context) error {
	var system, stream string
	var started pgtype.Timestamptz // schema 11 lacks the column
	err := r.Conn.QueryRow(ctx, `select system_identifier, stream, (pg_catalog.to_jsonb(c) ->> 'started_at')::timestamptz,
			pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::xid
		from `+r.Table.Kept("outbox_relay_checkpoints")+` c where slot = $1`, r.Table.Slot).Scan(&system, &stream, &started, &r.rows.baseXID)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return fmt.Errorf("nothing to verify: slot %s has no checkpoint: start the relay, or correct OUTBOX_SLOT", r.Table.Slot)
	case err == nil && stream != r.Stream.Name:
		return fmt.Errorf("nothing to verify: the checkpoint belongs to stream %s: correct OUTBOX_STREAM", stream)
	}
	r.messages.origin, r.messages.started = r.Origin(system), started.Time
	return fault.Wrap(err, "read the checkpoint of slot %s", r.Table.Slot)
}

// maxLead is how long before its row's time a message can be stored: the column may be in any time zone.
const maxLead = 15 * time.Hour

func (r *run) findStart(ctx context.Context) (err error) {
	if r.before, err = r.Stream.Info(ctx); errors.Is(err, jetstream.ErrStreamNotFound) {
		return fmt.Errorf("nothing to verify: stream %s does not exist: if it was deleted, run `outbox-relay adopt --stream-lost`", r.Stream.Name)
	}
	if r.messages.next = max(r.before.State.FirstSeq, 1); err == nil && !r.From.IsZero() {
		r.messages.next, err = r.Stream.SequenceAt(ctx, r.before.State, r.From.Add(-maxLead))
	}
	return err
}

func (r *run) readBoth(ctx context.Context) error {
	tables := r.Table.All()
	if r.Only != nil {
		tables = []outbox.Table{*r.Only}
	}
	readers, ctx := errgroup.WithContext(ctx)
	readers.Go(func() error { return r.messages.readToEnd(ctx, r.before) })
	readers.Go(func() (err error) {
		for _, table := range tables {
			if err := r.rows.readTable(ctx, table); err != nil {
				return err
			}
		}
		if r.rows.sawPending || r.AwaitRequests {
			r.result.CaughtUp, err = r.CatchUp(ctx)
		}
		return err
	})
	return readers.Wait()
}

// readRest reads the messages that were stored while the rows were read.
func (r *run) readRest(ctx context.Context) error {
	info, err := r.Stream.Info(ctx)
	if err == nil {
		err = r.messages.readToEnd(ctx, info)
	}
	if err == nil {
		r.after, err = r.Stream.Info(ctx)
	}
	if err != nil {
		return err
	}
	return r.messages.flush()
}

func (r *run) compare(ctx context.Context) error {
	horizon, err := r.messages.findHorizon(ctx, r.after)
	if err != nil {
		return err
	}
	r.reportReading()
	suspects, holes := startSorter(ctx), r.countHoles()
	defer suspects.close()
	join := joiner{report: &r.result.Report, holes: holes, isSelected: r.isSelected, marks: r.Table.Mode != outbox.Keep, lastBefore: r.before.State.LastSeq,
		suspect: func(row entry) error { return suspects.add(row, 0) }}
	err = r.rows.entries.drain(func(e entry) error {
		r.compared.Add(1)
		return join.add(e)
	})
	if err == nil {
		err = join.finishGroup()
	}
	if err != nil {
		return err
	}
	return (&judge{Check: r.Check, result: r.result, horizon: horizon, lead: join.lead, holes: holes}).judgeAll(ctx, suspects)
}

// countHoles counts none if retention may have made some of them.
func (r *run) countHoles() *holeAccount {
	m := &r.messages
	if removesAnywhere(r.after.Config) || m.firstHole < r.after.State.FirstSeq {
		return &holeAccount{}
	}
	return newHoleAccount(m.holes, m.lastHole > m.held.sequence, r.Table.Mapping().Has("created_at"), 4*m.ascending >= 3*r.messagesRead.Load())
}

// reportReading starts the report with the readers' counts.
func (r *run) reportReading() {
	report := &r.result.Report
	report.Rows, report.Messages, report.Foreign = r.rows.parked+r.rows.unread+r.rows.scheduled, r.messagesRead.Load(), r.messages.foreign
	report.NotJudged = map[Doubt]int64{Parked: r.rows.parked, InFlight: r.rows.unread, EarlierMessage: r.messages.earlier, Restart: r.messages.restarts,
		Scheduled: r.rows.scheduled, BeforeRelay: 0, Removed: 0, WithoutRow: 0}
	if r.rows.sawPending && !r.result.CaughtUp {
		report.Notes = append(report.Notes, "No relay runs, or it is behind: pending rows without a message count as in flight.")
	}
	if err := r.Stream.WhySlow(); err != nil {
		report.Notes = append(report.Notes, "The stream was read slowly, without a consumer: "+err.Error())
	}
}
