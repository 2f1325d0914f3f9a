package ops

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/syncrep"
	"outbox-relay/internal/quote"
	"outbox-relay/outbox"
	"outbox-relay/relay"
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

	unpublished  []string // tables that match OUTBOX_TABLE and whose events stay pending
	addressTaken bool     // a relay that stays up can't serve, because another program listens on its address
	standbyNames syncrep.Names
	readOnly     bool           // default_transaction_read_only is on
	findings     []*fault.Error // events that are skipped or deferred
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
	Name         string  `json:"name"`
	Error        *string `json:"error"`         // why NATS can't be asked; null: it was
	LastSequence *uint64 `json:"last_sequence"` // the last that was given; it stays when messages are removed
	Messages     *uint64 `json:"messages"`      // that are in it now
	Bytes        *uint64 `json:"bytes"`         // that these take
	Fault        *string `json:"fault"`         // why it can't take the relay's messages at present; null: it can
	remedy       string  // what to do about Fault; it becomes part of a Problem
}

// RowsStatus counts the rows by their status, at a cost that does not grow with the table: the newest ids
// one by one, the rows before them by a sample of pages (see outbox.Census). With
// OUTBOX_AFTER_PUBLISH=keep, rows do not say whether they were published: all but the failed ones are
// counted as kept, and pending, published and the lag are null.
type RowsStatus struct {
	Pending          *int64     `json:"pending"`            // null: with keep, or not counted
	Published        *int64     `json:"published"`          // null: with keep, or not counted
	Kept             *int64     `json:"kept"`               // null: without keep, or not counted
	Failed           *int64     `json:"failed"`             // null: not counted
	Exact            bool       `json:"exact"`              // false: pending, published and kept are estimated for the rows before the newest
	FailedExact      bool       `json:"failed_exact"`       // false: failed is a lower bound
	CountedNewest    int64      `json:"counted_newest"`     // rows with the newest ids, which were counted one by one
	PendingInNewest  *int64     `json:"pending_in_newest"`  // exact, whatever the others are
	SampledEachPages int64      `json:"sampled_each_pages"` // one of so many pages was read for the other rows; 0: there are none
	OldestPendingAt  *time.Time `json:"oldest_pending_at"`  // its created_at, among the rows that were read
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
	status, err := a.read(ctx)
	if err != nil {
		return err
	}
	return show(a.Out, &status, asJSON)
}

// read asks Postgres, the relay of this machine and NATS, in this order. Only Postgres has to answer.
func (a Admin) read(ctx context.Context) (Status, error) {
	s := Status{Table: a.Table.Schema + "." + a.Table.Name, AfterPublish: string(a.Table.Mode), Failures: []outbox.FailedRow{}}
	a.onlyReads = true
	err := a.use(ctx, outbox.CensusSettings(), func(conn *pgx.Conn) error {
		progress, err := checkpoint.NewStore(conn, a.Table).Progress(ctx)
		if err != nil {
			return err
		}
		slot, err := replication.FindSlot(ctx, conn, a.Table.Slot)
		if err != nil {
			return err
		}
		if s.standbyNames, err = syncrep.Read(ctx, conn); err != nil {
			return err
		}
		if s.readOnly, err = postgres.IsReadOnlyByDefault(ctx, conn); err != nil {
			return err
		}
		if s.findings, a.Table, err = readTableProblems(ctx, conn, a.Table); err != nil {
			return err
		}
		s.findings = append(s.findings, findAll(ctx, conn, a.Table, findSkips, findDeferred, findOtherPublisher)...)
		s.take(slot, progress)
		s.unpublished = a.unpublished
		return a.count(ctx, conn, &s)
	})
	if err != nil {
		return s, err
	}
	s.Relay = a.askRelay(ctx)
	s.addressTaken = a.StayUp && s.Relay == nil && hasListener(ctx, a.HTTP)
	if s.Stream = a.readStream(ctx); s.Stream.Error == nil {
		s.Consumers = new(a.readConsumers(ctx))
	}
	if ctx.Err() != nil {
		return s, context.Cause(ctx)
	}
	s.Problems = s.problems()
	return s, nil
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

// count fills in the rows. A count that takes too long, or waits for a lock, is left out with a reason, and the rest of the
// status is still shown.
func (a Admin) count(ctx context.Context, conn *pgx.Conn, s *Status) error {
	var since time.Time
	if s.Checkpoint != nil {
		since = s.Checkpoint.UpdatedAt.Add(-standsAfter)
	}
	census, err := a.census(ctx, conn, since)
	if err == nil {
		s.Rows.take(census, a.Table.Mode, s.At)
		var failed int64
		failed, s.Rows.FailedExact, s.Failures, err = a.Table.Failures(ctx, conn, listedFailures)
		s.Rows.Failed = &failed
		s.findings = append(s.findings, findAll(ctx, conn, a.Table, findUnknownStatuses)...)
	}
	switch {
	case postgres.HasCode(err, pgerrcode.QueryCanceled) && ctx.Err() == nil: // by statement_timeout
		s.Rows = RowsStatus{Error: new("counting takes longer than " + outbox.CensusSettings()["statement_timeout"]), remedy: quote.Statement("VACUUM (ANALYZE) "+a.Table.String()) + " is due"}
	case postgres.HasCode(err, pgerrcode.LockNotAvailable):
		s.Rows = RowsStatus{Error: new("somebody has locked the table"), remedy: "end the transaction that holds the lock: pg_locks has its process id"}
	}
	if s.Rows.Error != nil {
		s.Failures = []outbox.FailedRow{}
		return nil
	}
	for i := range s.Failures {
		s.Failures[i].FailedAt = s.Failures[i].FailedAt.UTC()
	}
	return err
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
	if usage.Fault != nil {
		f := fault.Of(usage.Fault)
		s.Fault, s.remedy = &f.What, f.Remedy
	}
	return s
}

// askRelay asks the relay that serves on OUTBOX_HTTP_ADDR for its state. Nil: none answers, or it is that
// of another slot.
func (a Admin) askRelay(ctx context.Context) *RelayStatus {
	ctx, cancel := context.WithTimeout(ctx, relayTimeout)
	defer cancel()
	// The highest numbers there can be, so that the answer has neither history nor log.
	const nothingOld = "/api/status?history=9000000000000000000&log=9000000000000000000"
	body, code, err := get(ctx, a.HTTP, nothingOld)
	var at pageStatus
	if err != nil || code != http.StatusOK || json.Unmarshal(body, &at) != nil || at.Slot != a.Table.Slot || at.State == "" {
		return nil
	}
	return &RelayStatus{State: at.State, Trouble: at.Trouble}
}

// hasListener reports whether a program accepts connections on addr.
func hasListener(ctx context.Context, addr string) bool {
	conn, err := (&net.Dialer{Timeout: relayTimeout}).DialContext(ctx, "tcp", addr)
	return err == nil && conn.Close() == nil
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

// problems lists what is wrong, the gravest first: what the relay reports, the slot and the checkpoint, the
// stream, the rows.
func (s *Status) problems() []Problem {
	found := []Problem{}
	add := func(what, remedy string) { found = append(found, Problem{What: what, Remedy: remedy}) }
	s.relayProblems(add)
	streaming := s.Checkpoint != nil && s.Checkpoint.Phase == string(record.Streaming)
	switch {
	case s.Slot == nil && s.Checkpoint == nil:
		add("the slot does not exist: no relay has run yet", "start a relay: `outbox-relay run` creates the slot")
	case s.Slot == nil && streaming:
		add("the slot is gone: events committed since then are only in the table", "start the relay: it publishes them from the table, or prints your options")
	case s.Slot == nil:
		add("the slot is not created yet", "creating it waits for open transactions: see the relay's log, or start the relay")
	case s.Slot.Plugin != "pgoutput":
		add("the slot's plugin is "+s.Slot.Plugin+", not pgoutput: it doesn't belong to a relay", "choose another OUTBOX_SLOT")
	case s.Slot.WALStatus == "lost":
		loosen, _ := loosened(s.Slot.InvalidationReason)
		add("the slot is lost: "+replication.Why(s.Slot.InvalidationReason), loosen+", and start the relay: it publishes the missed events from the table, or prints your options")
	case s.Checkpoint == nil:
		add("the slot has no checkpoint: it was not made by this relay, or the row was deleted", "start the relay: it prints your options")
	}
	if s.Slot != nil && s.Slot.WALStatus == "unreserved" {
		add("the slot is about to be lost: Postgres may remove WAL that it needs", "let the relay catch up now; raise max_slot_wal_keep_size")
	}
	if s.Slot != nil && !s.Slot.Active {
		add("no relay reads from the slot: Postgres keeps "+size(s.Slot.HeldBytes)+" of WAL for it, and more every second", s.startOne())
	}
	if s.standbyNames.MatchesRelay() {
		f := s.standbyNames.Fault()
		add(f.What, f.Remedy)
	}
	if s.readOnly {
		add(readOnlyFault.What, readOnlyFault.Remedy)
	}
	s.streamProblems(add)
	for _, f := range s.findings {
		add(f.What, f.Remedy)
	}
	s.rowProblems(add)
	return found
}

// relayProblems are what the relay itself reports, and signs in Postgres that it does not advance, which
// also show where the relay runs on another machine.
func (s *Status) relayProblems(add func(what, remedy string)) {
	if r := s.Relay; r != nil && r.Trouble != "" {
		add("the relay on this machine is "+r.State+": "+r.Trouble, "see its log for details; /readyz says when the problem is over")
	}
	if s.addressTaken {
		add("another program listens on OUTBOX_HTTP_ADDR, or the relay doesn't answer there: its metrics and probes are missing", "see the relay's log, and choose a free port")
	}
	if stands := s.stands(); stands > 0 {
		add("rows have been pending for "+span(stands)+", and the checkpoint hasn't moved: the relay that holds the slot isn't advancing",
			"see /readyz and the log of the relay that holds the slot")
	}
}

// stands returns how long rows have waited that were inserted since the checkpoint last moved, while a
// relay reads the slot. 0: none have, or not for long. Rows from before that are no sign:
// OUTBOX_BACKFILL=false leaves some alone, and the application may hold others locked.
func (s *Status) stands() time.Duration {
	oldest, c := s.Rows.waiting, s.Checkpoint
	if s.Slot == nil || !s.Slot.Active || c == nil || oldest == nil || s.Leftovers.Waiting > 0 ||
		s.At.Sub(c.UpdatedAt) < standsAfter || s.At.Sub(*oldest) < standsAfter {
		return 0
	}
	return s.At.Sub(*oldest)
}

// startOne says what to do about a slot from which no relay reads. A time that is not known does not speak
// against dropping it.
func (s *Status) startOne() string {
	if s.Relay != nil && s.Relay.State == string(relay.Halted) {
		return "fix the cause of the halt: the relay then resumes by itself"
	}
	var written, left time.Duration = abandonedAfter, abandonedAfter
	if s.Checkpoint != nil {
		written = time.Duration(s.Checkpoint.AgeSeconds * float64(time.Second))
	}
	if s.Slot.InactiveSince != nil {
		left = s.At.Sub(*s.Slot.InactiveSince)
	}
	if mayBeAbandoned(written, left) {
		return "start a relay; if you removed it for good: `outbox-relay drop " + s.Slot.Name + "`"
	}
	return "start a relay: `outbox-relay run`; the last relay's log says why it ended"
}

// mayBeAbandoned reports whether the slot's relay may never come back. written is how long ago it wrote its
// checkpoint, left how long ago it left the slot. Both must be long: an idle relay writes no checkpoint.
func mayBeAbandoned(written, left time.Duration) bool {
	return min(written, left) >= abandonedAfter
}

// streamProblems compares the stream with the checkpoint, and reports its own faults.
func (s *Status) streamProblems(add func(what, remedy string)) {
	switch c := s.Checkpoint; {
	case s.Stream.Error != nil:
		add("the stream could not be read", "see the line above; events committed meanwhile wait in the slot")
	case c != nil && c.Stream != s.Stream.Name:
		add("the checkpoint belongs to stream "+c.Stream+", not "+s.Stream.Name, "correct OUTBOX_STREAM")
	case c != nil && *s.Stream.LastSequence < uint64(c.StreamSequence):
		add("the stream ends before the checkpoint: the broker has lost messages, or this is another stream", "see the relay's log: the relay sends lost events again if it can, or says what is missing")
	}
	if s.Stream.Fault != nil {
		add(*s.Stream.Fault, s.Stream.remedy)
	}
	if s.Checkpoint != nil && s.Checkpoint.ForeignSeen {
		add("other clients have published on the relay's subjects, or a restore has lost events that the stream has",
			"allow only the relay's user to publish there; this ends after 32 events without such a message")
	}
	if c := s.Checkpoint; c != nil && c.OthersSubject != nil {
		f := relay.OthersFault(*c.OthersSubject)
		add(f.What, f.Remedy)
	}
}

// rowProblems are about rows that have failed, and outcomes that their rows do not have.
func (s *Status) rowProblems(add func(what, remedy string)) {
	if s.Rows.Error != nil {
		add("the rows were not counted: "+*s.Rows.Error, s.Rows.remedy)
	}
	if len(s.unpublished) > 0 {
		add("not published: "+strings.Join(s.unpublished, ", "), "their events stay pending: `outbox-relay migrate`")
	}
	if failed := s.Rows.Failed; failed != nil && *failed > 0 {
		add(atLeast(s.Rows.FailedExact)+rowsAre(*failed)+" failed", "fix the cause, then `outbox-relay retry ID…` or `outbox-relay retry --all`")
	}
	if s.Leftovers.Kept > 0 {
		add(fmt.Sprintf("outbox_relay_leftovers keeps %s of parked events: their rows were deleted, or are marked as published", rows(int64(s.Leftovers.Kept))), "look at them, then delete them there")
	}
	if l := s.Leftovers; l.Refusal != nil {
		add(fmt.Sprintf("Postgres refuses to write the outcome of %s: %s", rows(int64(l.Refused)), *l.Refusal),
			"change the trigger, constraint or foreign key that refuses it: the relay tries again once a minute")
	}
	if n := s.Leftovers.Waiting - s.Leftovers.Refused; n > 0 {
		add(rowsAre(int64(n))+" locked by the application, or not tried again yet: their outcome is written later", "if this lasts, end the transactions that hold them, or fix the table that is reported")
	}
}

// atLeast marks a number that is a lower bound.
func atLeast(exact bool) string {
	if exact {
		return ""
	}
	return "at least "
}
