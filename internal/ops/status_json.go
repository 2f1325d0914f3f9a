package ops

import (
	"time"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
)

// Status is what `status --json` prints. Names and meanings are stable; a later release may add members.
// Null means that something does not exist or is not known. Times are RFC 3339 in UTC, by Postgres's clock;
// LSNs are in Postgres's notation.
type Status struct {
	At           time.Time          `json:"at"`               // when Postgres was asked
	Table        string             `json:"table"`            // schema.table, unquoted
	AfterPublish string             `json:"after_publish"`    // mark, delete or keep
	Relay        *RelayStatus       `json:"relay"`            // the relay that serves on OUTBOX_HTTP_ADDR; null: none does, or it is another slot's
	Slot         *SlotStatus        `json:"slot"`             // null: it does not exist
	Checkpoint   *CheckpointStatus  `json:"checkpoint"`       // null: it does not exist
	Stream       StreamStatus       `json:"stream"`           // with OUTBOX_STREAM_MODE=any, it has the name "*" and no figures
	Streams      []StreamStatus     `json:"streams,omitzero"` // only with any: those that have acknowledged events, or have the subject of a recent row
	Consumers    *ConsumersStatus   `json:"consumers"`        // null: the stream could not be read
	Rows         RowsStatus         `json:"rows"`
	Failures     []outbox.FailedRow `json:"failures"` // the newest, at most 5; followers only if their table has no other parked row
	Leftovers    LeftoversStatus    `json:"leftovers"`
	Batch        *BatchStatus       `json:"batch"`    // the present or the last one; null: there was never any
	Problems     []Problem          `json:"problems"` // the gravest first; empty: nothing is wrong

	found []problem.Problem // the source of Problems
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
	Format         int       `json:"format"`          // of the row: 1 or 2 for OUTBOX_STREAM_MODE=own (4 during a refill), 3 for OUTBOX_STREAM_MODE=any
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
}

// RowsStatus counts the rows by their status, at a cost that does not grow with the table: the newest ids
// one by one, the rows before them by a sample of pages (see mapping.Census). With
// OUTBOX_AFTER_PUBLISH=keep, rows do not say whether they were published: all but the failed ones are
// counted as kept, and pending, published and the lag are null.
type RowsStatus struct {
	Pending          *int64     `json:"pending"`            // null: with keep, or not counted
	Scheduled        *int64     `json:"scheduled"`          // not due yet, and so not pending; null: there is no due column, or not counted
	Published        *int64     `json:"published"`          // null: with keep, or not counted
	Kept             *int64     `json:"kept"`               // null: without keep, or not counted
	Failed           *int64     `json:"failed"`             // null: not counted
	Followers        *int64     `json:"followers"`          // the failed rows that only wait behind an earlier event of their aggregate; null: not counted
	Exact            bool       `json:"exact"`              // false: pending, scheduled, published and kept are estimated for the rows before the newest
	FailedExact      bool       `json:"failed_exact"`       // false: failed and followers are lower bounds
	CountedNewest    int64      `json:"counted_newest"`     // rows with the newest ids, which were counted one by one
	PendingInNewest  *int64     `json:"pending_in_newest"`  // exact, whatever the others are
	SampledEachPages int64      `json:"sampled_each_pages"` // one of so many pages was read for the other rows; 0: there are none
	OldestPendingAt  *time.Time `json:"oldest_pending_at"`  // its created_at, or its due time if that is later; among the rows that were read
	LagSeconds       *float64   `json:"lag_seconds"`        // the age of that row; 0: none was pending; null: it isn't known
	Error            *string    `json:"error"`              // why the rows were not counted; null: they were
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
	Kind   string `json:"kind"`            // as in docs/problems.md
	Effect string `json:"effect"`          // blocks_all, loses, delays_table or notice
	SQL    string `json:"sql,omitempty"`   // as in Check
	Shell  string `json:"shell,omitempty"` // as in Check
}
