// Package verify compares an outbox's rows with its stream's messages. It shares no matching code with the relay.
//
// It reads the rows (rows.go), lets the relay pass their commits, and reads the stream to its end (messages.go). Digests of
// both are sorted by id on disk (entry.go, sorter.go) and compared (join.go). A row without a message is missing only if the
// recorded facts say that the relay had to publish it (duty.go), and the stream hasn't removed it (horizon.go), or if a count proves
// it (holes.go). judge.go decides that, and holds the missing rows against the messages that are gone (gaps.go).
package verify

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/sink/streamview"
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
	// Repairs collects the rows for a repair. It calls CatchUp even if no row is pending, so that earlier replays are in the stream.
	Repairs bool
	All     bool // a repair sends every row without a message, except those that the facts exclude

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

// Run compares. The caller closes the result.
func (c *Check) Run(ctx context.Context) (*Result, error) {
	entries := startSorter(ctx)
	defer entries.close()
	r := run{Check: c, rows: rowReader{Check: c, entries: entries}, messages: messageReader{Check: c, entries: entries},
		result: &Result{Report: Report{Stream: c.Stream.Name, Notes: []string{}}, absent: startSorter(ctx), promoted: map[string]bool{}}}
	for _, step := range []func(context.Context) error{r.readCheckpoint, r.readFacts, r.findStart, r.readBoth, r.readRest, r.compare} {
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
	isIdle        bool                 // see judge
	result        *Result
}

func (r *run) readCheckpoint(ctx context.Context) error {
	var system, stream string
	err := r.Conn.QueryRow(ctx, `select system_identifier, stream, updated_at < now() - $2::interval from `+r.Table.Kept("outbox_relay_checkpoints")+` where slot = $1`,
		r.Table.Slot, pendingLimit).Scan(&system, &stream, &r.isIdle)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return fmt.Errorf("nothing to verify: slot %s has no checkpoint: start the relay, or correct OUTBOX_SLOT", r.Table.Slot)
	case err == nil && stream != r.Stream.Name:
		return fmt.Errorf("nothing to verify: the checkpoint belongs to stream %s: correct OUTBOX_STREAM or OUTBOX_STREAM_MODE", stream)
	}
	r.messages.origin = r.Origin(system)
	return fault.Wrap(err, "read the checkpoint of slot %s", r.Table.Slot)
}

func (r *run) readFacts(ctx context.Context) error {
	record, err := provenance.Read(ctx, r.Conn, r.Table)
	if err != nil {
		return err
	}
	m := &r.messages
	err = retryLocked(ctx, func() (err error) {
		m.duty, err = readDuty(ctx, r.Check, record)
		return err
	})
	if err != nil {
		return err
	}
	r.result.Facts = record
	r.result.Began = record.Now
	r.rows.baseXID = m.duty.baseXID
	m.started = record.StartedAt
	m.namer = record.NewNamer(r.Table.All())
	m.gaps = &gaps{counted: record.AcceptedSequence()}
	m.tookOver, m.hadAll = m.duty.sequences()
	return nil
}

func (r *run) findStart(ctx context.Context) (err error) {
	if r.before, err = r.Stream.Info(ctx); errors.Is(err, jetstream.ErrStreamNotFound) {
		return fmt.Errorf("nothing to verify: stream %s does not exist: %s", r.Stream.Name, fault.StreamLostRemedy)
	}
	r.messages.next = max(r.before.State.FirstSeq, 1)
	if err == nil && !r.From.IsZero() {
		r.messages.next, err = r.Stream.SequenceAt(ctx, r.before.State, r.From.Add(-mapping.MaxSkew)) // the column may be in any time zone
	}
	r.noteStreamInfo()
	return err
}

// noteStreamInfo records the stream's end, and tells the readers which of its options can remove messages.
func (r *run) noteStreamInfo() {
	r.result.Began.Sequence = r.before.State.LastSeq
	r.rows.allowsTTL = r.before.Config.AllowMsgTTL
	if r.before.Config.MaxMsgsPerSubject > 0 && r.From.IsZero() {
		r.messages.gaps.subjects = map[string]*subjectCount{}
	}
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
		if r.rows.sawPending || r.Repairs {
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
	gaps := r.messages.gaps
	allHoles := r.messages.gaps.countHoles()
	gaps.usesTTL = gaps.usesTTL || r.rows.sawTTL
	gaps.settle(r.after, r.result.Facts, r.messages.tookOver)
	r.result.HasUnjudgedHole = slices.ContainsFunc(r.result.Facts.OpenGaps().Of(provenance.MissingMessages),
		func(h provenance.Gap) bool { return h.First < gaps.intactFrom })
	horizon, err := findHorizon(ctx, r.Stream, gaps)
	if err != nil {
		return err
	}
	r.reportReading()
	suspects := startSorter(ctx)
	holes := r.openHoleAccount(allHoles)
	defer suspects.close()
	join := joiner{report: &r.result.Report, holes: holes, horizon: horizon, isSelected: r.isSelected, marks: r.Table.Mode != outbox.Keep, lastBefore: r.before.State.LastSeq,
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
	horizon.settleLead()
	r.messages.duty.oldestMatched = horizon.oldest
	judge := &judge{Check: r.Check, result: r.result, duty: r.messages.duty, horizon: horizon, gaps: gaps, holes: holes, isIdle: r.isIdle,
		replayed: map[Doubt]int64{WithoutRow: join.replayedWithoutRow}}
	if err := judge.judgeAll(ctx, suspects); err != nil {
		return err
	}
	r.reportJudged(join.inFlight)
	return nil
}

// openHoleAccount counts no holes if the stream's own rules explain some of all that were seen.
func (r *run) openHoleAccount(all int64) *holeAccount {
	m := &r.messages
	if m.gaps.countHoles() != all || m.gaps.usesTTL {
		return &holeAccount{}
	}
	return newHoleAccount(uint64(all), m.lastHole > m.held.sequence, r.Table.Mapping().Has("created_at"), 4*m.ascending >= 3*r.messagesRead.Load())
}

// reportJudged ends the report. messagesInFlight is the part of the events in flight that has no row.
func (r *run) reportJudged(messagesInFlight int64) {
	report := &r.result.Report
	report.Judged = report.Rows + messagesInFlight
	for _, doubt := range []Doubt{BeforeRelay, Uncertain, Accepted, Removed, InFlight, Scheduled, Parked} {
		report.Judged -= report.NotJudged[doubt]
	}
	for _, table := range r.Table.All() {
		if !r.messages.duty.tables[provenance.Prefix(table)].hasFacts {
			report.Notes = append(report.Notes, "Nothing records when the relay took over table "+table.String()+", so a row without a message is missing only if the stream has its gap. "+
				"Run `outbox-relay migrate` as the table's owner, and restart the relay, which records that from then on.")
			return
		}
	}
}

// reportReading starts the report with the readers' counts.
func (r *run) reportReading() {
	report := &r.result.Report
	report.Rows = r.rows.parked + r.rows.unread + r.rows.scheduled
	report.Messages = r.messagesRead.Load()
	report.Foreign = r.messages.foreign
	report.NotJudged = map[Doubt]int64{Parked: r.rows.parked, InFlight: r.rows.unread, EarlierMessage: r.messages.earlier, Restart: r.messages.restarts,
		Scheduled: r.rows.scheduled, BeforeRelay: 0, Uncertain: 0, Accepted: 0, Removed: 0, WithoutRow: 0, Hole: 0}
	if r.rows.sawPending && !r.result.CaughtUp {
		report.Notes = append(report.Notes, "No relay runs, or it is behind: pending rows without a message count as in flight for five minutes.")
	}
	if err := r.Stream.WhySlow(); err != nil {
		report.Notes = append(report.Notes, "The stream was read slowly, without a consumer: "+err.Error())
	}
}
