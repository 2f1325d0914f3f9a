package ops

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/outbox"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// Status is what `status --json` prints. Names and meanings are stable; a later release may add members.
// Null means that something does not exist or is not known. Times are RFC 3339 in UTC, by Postgres's clock;
// LSNs are in Postgres's notation.
type Status struct {
	At           time.Time          `json:"at"`            // when Postgres was asked
	Table        string             `json:"table"`         // schema.table, unquoted
	AfterPublish string             `json:"after_publish"` // mark, delete or keep
	Relay        *RelayStatus       `json:"relay"`         // the relay that serves on OUTBOX_HTTP_ADDR; null: none does, or it is another slot's
	Slot         *SlotStatus        `json:"slot"`          // null: it does not exist
	Checkpoint   *CheckpointStatus  `json:"checkpoint"`    // null: it does not exist
	Stream       StreamStatus       `json:"stream"`
	Consumers    *ConsumersStatus   `json:"consumers"` // null: the stream could not be read
	Rows         RowsStatus         `json:"rows"`
	Failures     []outbox.FailedRow `json:"failures"` // the newest, at most 5
	Leftovers    LeftoversStatus    `json:"leftovers"`
	Batch        *BatchStatus       `json:"batch"`    // the present or the last one; null: there was never any
	Problems     []Problem          `json:"problems"` // the gravest first; empty: nothing is wrong

	failingTables []*fault.Error    // the problems that the relay has recorded for its tables
	found         []problem.Problem // the source of Problems
}

// RelayStatus is what the relay on this machine reports of itself.
type RelayStatus struct {
	State   string `json:"state"`   // a relay.State
	Trouble string `json:"trouble"` // what is in its way; empty: nothing
}

// SlotStatus is the replication slot, as pg_replication_slots has it.
type SlotStatus struct {
	Name      string `json:"name"`
	Plugin    string `json:"plugin"`     // pgoutput, if it is a relay's
	Active    bool   `json:"active"`     // a relay reads from it
	ActivePID *int   `json:"active_pid"` // process id of that relay's walsender
	WALStatus string `json:"wal_status"` // reserved, extended, unreserved or lost
	// InvalidationReason is why the slot is lost, from Postgres 17 on; empty: it is not lost, or the reason
	// is not known.
	InvalidationReason string `json:"invalidation_reason"`
	SafeWALSize        *int64 `json:"safe_wal_size"`       // bytes that can be written until the slot is in danger; null: no limit
	RestartLSN         string `json:"restart_lsn"`         // Postgres keeps WAL from here on
	ConfirmedLSN       string `json:"confirmed_flush_lsn"` // every event before it is stored or recorded as failed
	LagBytes           int64  `json:"lag_bytes"`           // WAL written since confirmed_flush_lsn, for all tables
	HeldBytes          int64  `json:"held_bytes"`          // WAL that Postgres keeps for the slot, since restart_lsn
	// InactiveSince is when a relay last read from it, from Postgres 17 on; null: one does now, or it is
	// not known.
	InactiveSince *time.Time `json:"inactive_since"`
}

// CheckpointStatus is the relay's checkpoint, its row in outbox_relay_checkpoints.
type CheckpointStatus struct {
	Format         int       `json:"format"`          // of the row: 2 while a batch is under way
	Phase          string    `json:"phase"`           // creating, backfilling or streaming
	CommitLSN      string    `json:"commit_lsn"`      // with ordinal, the position up to which every event has an outcome
	Ordinal        int64     `json:"ordinal"`         // the event's number within its transaction
	ConfirmedLSN   string    `json:"confirmed_lsn"`   // the highest LSN that the slot may have been told
	Stream         string    `json:"stream"`          // the stream that the sequence belongs to
	StreamSequence int64     `json:"stream_sequence"` // the stream's last sequence at exactly this position
	ForeignSeen    bool      `json:"foreign_seen"`    // messages of other publishers were seen in the stream
	OthersSubject  *string   `json:"others_subject"`  // a subject of their own on which others publish to the stream; null: they don't
	Backfilled     int64     `json:"backfilled"`      // rows that the present or the last backfill is done with
	UpdatedAt      time.Time `json:"updated_at"`      // an idle relay writes no checkpoint
	AgeSeconds     float64   `json:"age_seconds"`     // since updated_at
}

// StreamStatus is the stream, as its leader reports it. The figures are null where NATS can't be asked.
type StreamStatus struct {
	Name          string       `json:"name"`
	Error         *string      `json:"error"`         // why NATS can't be asked; null: it was
	LastSequence  *uint64      `json:"last_sequence"` // the last that was given; it stays when messages are removed
	Messages      *uint64      `json:"messages"`      // that are in it now
	Bytes         *uint64      `json:"bytes"`         // that these take
	Fault         *string      `json:"fault"`         // why it can't take the relay's messages at present; null: it can
	fault         *fault.Error // Fault with its remedy
	sharedSubject string       // see sink.Stream
}

// RowsStatus counts the rows by their status, at a cost that does not grow with the table: the newest ids
// one by one, the rows before them by a sample of pages (see outbox.Census). With
// OUTBOX_AFTER_PUBLISH=keep, rows do not say whether they were published: all but the failed ones are
// counted as kept, and pending, published and the lag are null.
type RowsStatus struct {
	Pending          *int64     `json:"pending"`            // null: with keep, or not counted
	Scheduled        *int64     `json:"scheduled"`          // not due yet, and so not pending; null: there is no due column, or not counted
	Published        *int64     `json:"published"`          // null: with keep, or not counted
	Kept             *int64     `json:"kept"`               // null: without keep, or not counted
	Failed           *int64     `json:"failed"`             // null: not counted
	Exact            bool       `json:"exact"`              // false: pending, scheduled, published and kept are estimated for the rows before the newest
	FailedExact      bool       `json:"failed_exact"`       // false: failed is a lower bound
	CountedNewest    int64      `json:"counted_newest"`     // rows with the newest ids, which were counted one by one
	PendingInNewest  *int64     `json:"pending_in_newest"`  // exact, whatever the others are
	SampledEachPages int64      `json:"sampled_each_pages"` // one of so many pages was read for the other rows; 0: there are none
	OldestPendingAt  *time.Time `json:"oldest_pending_at"`  // its created_at, or its due time if that is later; among the rows that were read
	LagSeconds       *float64   `json:"lag_seconds"`        // the age of that row; 0: none was pending; null: it isn't known
	Error            *string    `json:"error"`              // why the rows were not counted; null: they were
	remedy           string     // what to do about Error; it becomes part of a Problem
	waiting          *time.Time // created_at of the oldest pending row that was inserted since the checkpoint last moved
}

// LeftoversStatus counts the rows of outbox_relay_leftovers, up to 10,000 of each kind.
type LeftoversStatus struct {
	Waiting int     `json:"waiting"` // outcomes that are still to be written to their rows
	Refused int     `json:"refused"` // those of them that Postgres refused to write
	Refusal *string `json:"refusal"` // an id with the reason, of one of those; null: there are none
	Kept    int     `json:"kept"`    // rejected events whose row is gone
}

// BatchStatus is a batch of rows that are published from the table, for a backfill, a retry or a replay.
type BatchStatus struct {
	Kind       string    `json:"kind"`        // a record.Source
	Run        *string   `json:"run"`         // the name of a replay; null: no replay
	Rows       int       `json:"rows"`        // in the batch
	Done       int       `json:"done"`        // with an outcome; less than rows: the batch is under way
	RecordedAt time.Time `json:"recorded_at"` // when the batch was announced
	AgeSeconds float64   `json:"age_seconds"` // since recorded_at
}

// Problem is one thing that is wrong, and what to do about it.
type Problem struct {
	What   string `json:"what"`
	Remedy string `json:"remedy"`
	Kind   string `json:"kind"`   // as in docs/problems.md
	Effect string `json:"effect"` // blocks_all, loses, delays_table or notice
}

// Limits of what status shows and waits for, and of what it calls a problem.
const (
	listedFailures = 5               // in failures
	streamTimeout  = 5 * time.Second // for NATS to answer
	relayTimeout   = 2 * time.Second // for the relay of this machine to answer
	// abandonedAfter is how long no relay has read from a slot before the advice includes dropping it.
	abandonedAfter = 24 * time.Hour
	standsAfter    = time.Minute // without an advance of the checkpoint, while rows wait, before that is a problem
)

// Status prints the state of the relay, for people or as JSON. An error says that Postgres could not be
// asked; problems that were found are none.
func (a Admin) Status(ctx context.Context, asJSON bool) error {
	status, err := a.read(ctx, func(finder) bool { return true })
	if err != nil {
		return err
	}
	return show(a.Out, &status, asJSON)
}

// read asks Postgres, the relay of this machine and NATS, in this order, and runs the finders that are wanted. Only
// Postgres has to answer.
func (a Admin) read(ctx context.Context, isWanted func(finder) bool) (s Status, err error) {
	err = a.inspect(ctx, outbox.CensusSettings(), func(in *inspection) error {
		if err := in.status.noteUncounted(ctx, in.admin, in.admin.count(ctx, in.conn, in.status)); err != nil {
			return err
		}
		a.Sink, a.Table.Slot = in.admin.Sink, in.admin.Table.Slot // they may be those of dev
		var reported []problem.Problem
		in.status.Relay, reported = a.askRelay(ctx)
		_, in.blocked = problem.FirstBlocking(reported)
		if !a.withoutNATS {
			if in.status.Stream = a.readStream(ctx); in.status.Stream.Error == nil {
				in.status.Consumers = new(a.readConsumers(ctx, true))
			}
			in.blocked = in.blocked || in.status.Stream.Error != nil
		}
		found := append(reported, in.run(ctx, isWanted)...)
		s = *in.status
		s.setProblems(found)
		return nil
	})
	if ctx.Err() != nil {
		return s, context.Cause(ctx)
	}
	return s, err
}

func (s *Status) setProblems(found []problem.Problem) {
	problem.Sort(found)
	s.found, s.Problems = found, toProblems(found)
}

// toProblems returns problems as they are in JSON. The result is never nil.
func toProblems(found []problem.Problem) []Problem {
	listed := []Problem{}
	for _, p := range found {
		listed = append(listed, Problem{What: p.What, Remedy: p.Fault().PrintableRemedy(), Kind: p.Kind.Name, Effect: string(p.Kind.Effect)})
	}
	return listed
}

// take fills in what Postgres says of slot, checkpoint, batch and leftovers.
func (s *Status) take(slot *replication.Slot, p checkpoint.Progress) {
	s.At = p.At.UTC()
	s.Leftovers = LeftoversStatus{Waiting: p.Waiting, Refused: p.Refused, Kept: p.Kept}
	if p.Refused > 0 {
		s.Leftovers.Refusal = &p.Refusal
	}
	if slot != nil {
		s.Slot = &SlotStatus{Name: slot.Name, Plugin: slot.Plugin, Active: slot.Active, WALStatus: slot.WALStatus, InvalidationReason: slot.Invalidation,
			SafeWALSize: slot.SafeWALSize, RestartLSN: slot.Restart.String(), ConfirmedLSN: slot.Confirmed.String(),
			LagBytes: slot.Lag(), HeldBytes: slot.Held(), InactiveSince: slot.InactiveSince}
		if slot.Reader.PID != 0 {
			s.Slot.ActivePID = &slot.Reader.PID
		}
	}
	if c := p.Checkpoint; c != nil {
		s.Checkpoint = &CheckpointStatus{Format: c.Format, Phase: string(c.Phase), CommitLSN: c.Position.Commit.String(), Ordinal: int64(c.Position.Number()),
			ConfirmedLSN: c.Confirmed.String(), Stream: c.Stream, StreamSequence: int64(c.Sequence), ForeignSeen: c.Foreign,
			Backfilled: c.Backfilled, UpdatedAt: c.UpdatedAt.UTC(), AgeSeconds: p.At.Sub(c.UpdatedAt).Seconds()}
		if c.Others != "" {
			s.Checkpoint.OthersSubject = &c.Others
		}
	}
	if b := p.Batch; b != nil {
		s.Batch = &BatchStatus{Kind: string(b.Kind), Rows: b.Rows, Done: b.Done, RecordedAt: b.RecordedAt.UTC(), AgeSeconds: p.At.Sub(b.RecordedAt).Seconds()}
		if b.Run != "" {
			s.Batch.Run = &b.Run
		}
	}
}

// count fills in the rows.
func (a Admin) count(ctx context.Context, conn *pgx.Conn, s *Status) error {
	var since time.Time
	if s.Checkpoint != nil {
		since = s.Checkpoint.UpdatedAt.Add(-standsAfter)
	}
	census, err := a.census(ctx, conn, since)
	if err != nil {
		return err
	}
	s.Rows.take(census, a.Table.Mode, s.At)
	if a.Table.Columns.DueAt != "" {
		s.Rows.Scheduled = &census.Scheduled
	}
	return a.listFailures(ctx, conn, s)
}

// listFailures fills in the failed rows.
func (a Admin) listFailures(ctx context.Context, conn *pgx.Conn, s *Status) error {
	failed, exact, newest, err := a.Table.Failures(ctx, conn, listedFailures)
	if err != nil {
		return err
	}
	for i := range newest {
		newest[i].FailedAt = newest[i].FailedAt.UTC()
	}
	s.Rows.Failed, s.Rows.FailedExact, s.Failures = &failed, exact, newest
	return nil
}

// noteUncounted takes the error of a count. One that took too long, or waited for a lock, is left out with its reason,
// and the rest of the status is still shown. It returns any other error.
func (s *Status) noteUncounted(ctx context.Context, a Admin, err error) error {
	switch {
	case postgres.HasCode(err, pgerrcode.QueryCanceled) && ctx.Err() == nil: // by statement_timeout
		s.Rows = RowsStatus{Error: new("counting takes longer than " + outbox.CensusSettings()["statement_timeout"]), remedy: quote.Statement("VACUUM (ANALYZE) "+a.Table.String()) + " is due"}
	case postgres.HasCode(err, pgerrcode.LockNotAvailable):
		s.Rows = RowsStatus{Error: new("somebody has locked the table"), remedy: "end the transaction that holds the lock: pg_locks has its process id"}
	default:
		return err
	}
	return nil
}

// census counts the rows of all tables: see outbox.Table.Census.
func (a Admin) census(ctx context.Context, conn *pgx.Conn, since time.Time) (all outbox.Census, err error) {
	for i, table := range a.Table.All() {
		c, err := table.Census(ctx, conn, since)
		if err != nil {
			return all, err
		}
		if i == 0 {
			all = c
			continue
		}
		all.Add(c)
	}
	return all, nil
}

// take fills in the census. now is Postgres's time, with which created_at is compared.
func (r *RowsStatus) take(c outbox.Census, mode outbox.Mode, now time.Time) {
	r.Exact, r.CountedNewest, r.SampledEachPages = c.Exact, c.Newest, c.Step
	if mode == outbox.Keep {
		r.Kept = new(c.Pending + c.Published)
		return
	}
	r.Pending, r.Published, r.PendingInNewest = &c.Pending, &c.Published, &c.NewestPending
	r.LagSeconds, r.waiting = new(0.0), c.OldestSince
	if c.OldestPending != nil {
		r.OldestPendingAt = new(c.OldestPending.UTC())
		*r.LagSeconds = max(0, now.Sub(*c.OldestPending).Seconds())
	} else if c.Pending > 0 {
		r.LagSeconds = nil
	}
}

// readStream asks the stream's leader, for a few seconds at most. That NATS does not answer is a part of
// the result.
func (a Admin) readStream(ctx context.Context) StreamStatus {
	s := StreamStatus{Name: a.Sink.Stream.Name}
	limited, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	usage, err := a.usage(limited)
	if err != nil {
		s.Error = new(err.Error())
		if errors.Is(err, context.DeadlineExceeded) {
			*s.Error = fmt.Sprintf("NATS does not answer within %s: check that it is running and that OUTBOX_NATS_URL is right", streamTimeout)
		}
		return s
	}
	s.LastSequence, s.Messages, s.Bytes = &usage.Last, &usage.Messages, &usage.Bytes
	s.sharedSubject = usage.SharedSubject
	if usage.Fault != nil {
		s.fault = fault.Of(usage.Fault)
		s.Fault = &s.fault.What
	}
	return s
}

// usage connects to NATS for one question. It logs nothing: an error is shown in the status.
func (a Admin) usage(ctx context.Context) (sink.Usage, error) {
	client, err := sink.Connect(ctx, a.Sink, slog.New(slog.DiscardHandler))
	if err != nil {
		return sink.Usage{}, err
	}
	defer client.Close()
	return client.Usage(ctx, a.Sink.Stream)
}
