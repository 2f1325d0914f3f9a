package pipeline

import (
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/relay/telemetry"
)

// rowKind says how the rows of one job are published.
type rowKind struct {
	// name is for the log and the metrics.
	name telemetry.Job
	// storedAs is the source under which the job's batches are saved. It is empty for the refill, which has its own list.
	storedAs record.Source
	sends    statuses
	// obeysHolds is true if a row waits behind a parked event of its aggregate.
	obeysHolds  bool
	onRejection rejection
	// isBulk is true if new events are expected to wait long for the job.
	isBulk bool
}

// statuses says which rows a job sends.
type statuses int

const (
	pendingRows statuses = iota
	// pendingRowsAndFollowers includes the parked rows, since the job lists only followers.
	pendingRowsAndFollowers
	// allRows includes the published ones. No backfill or sweep would find those later, so the job waits for a locked table.
	allRows
)

// rejection says what happens to an event that can't be published.
type rejection int

const (
	// parkOrHalt obeys OUTBOX_ON_REJECT.
	parkOrHalt rejection = iota
	// parkAgain is for an event that was parked before, and so never halts the relay.
	parkAgain
	// skip leaves the row as it is, and records a skipped request.
	skip
	// giveUpAndFill reports the event as lost, and lets a repeat of another one take its sequence.
	giveUpAndFill
)

// These are the six jobs that publish rows from the table.
var (
	// A backfill publishes the pending rows that the slot doesn't deliver.
	backfillKind = &rowKind{name: telemetry.Backfill, storedAs: record.Backfill, sends: pendingRows, obeysHolds: true, onRejection: parkOrHalt, isBulk: true}
	// A sweep publishes the rows that have become due or pending again.
	sweepKind = &rowKind{name: telemetry.Sweep, storedAs: record.Sweep, sends: pendingRows, obeysHolds: true, onRejection: parkOrHalt}
	// A retry publishes the parked rows that a request names.
	retryKind = &rowKind{name: telemetry.Retry, storedAs: record.Retry, sends: pendingRows, obeysHolds: true, onRejection: parkAgain}
	// A release publishes the followers that no parked event holds any more.
	releaseKind = &rowKind{name: telemetry.Release, storedAs: record.Retry, sends: pendingRowsAndFollowers, obeysHolds: true, onRejection: parkAgain}
	// A replay publishes the rows that a request names once more.
	replayKind = &rowKind{name: telemetry.Replay, storedAs: record.Replay, sends: allRows, onRejection: skip, isBulk: true}
	// A refill replaces the messages that the stream has lost.
	refillKind = &rowKind{name: telemetry.Refill, sends: allRows, onRejection: giveUpAndFill, isBulk: true}
)

// slotKind applies while no job runs, and so the events come from the slot.
var slotKind = &rowKind{sends: pendingRows, obeysHolds: true, onRejection: parkOrHalt}

// storedKinds maps the source of a saved batch to its job. A release is saved like a retry: see tableRows.resumeBatch.
var storedKinds = map[record.Source]*rowKind{record.Backfill: backfillKind, record.Sweep: sweepKind, record.Retry: retryKind, record.Replay: replayKind}

// batch has rows that one job publishes in order, while no other event is in flight.
type batch struct {
	rows record.TableBatch
	kind *rowKind
	// refill chooses the messages of a refill. It is nil for the other jobs.
	refill *refill
	// progress is nil except in a backfill.
	progress *backfillProgress
}

func newBatch(kind *rowKind, run string) *batch {
	return &batch{rows: record.TableBatch{Source: kind.storedAs, Run: run}, kind: kind}
}

// kind returns the job whose events are in flight. Safe for concurrent use.
func (p *publisher) kind() *rowKind {
	if b := p.batch.Load(); b != nil {
		return b.kind
	}
	return slotKind
}
