// Package recording writes each event's outcome (stored, parked or skipped) to Postgres together with the checkpoint, and
// confirms LSNs to the slot. It owns a session's SQL connection, and runs the statements that the pipeline needs.
//
// # Rounds
//
// The recorder works in rounds (round.go, with stories in testdata). Each round confirms and records, and does only what guards the
// relay's promise. Other periodic work is a job of the scheduler in package housekeeping. pacing.go decides how often the relay
// records, and postgres.PlanExpiry how long it reuses a plan. With partitions by time, each statement is planned for the partitions
// that the ids or the events' created_at name.
//
// pgoutput omits rows silently if the publication changes. So the recorder compares the publication's fingerprint before it confirms,
// about once per second and for a command that waits.
//
// The commit gate (gate.go) has its own connection, so that its queries don't wait behind the recorder's writes. The slot is read
// while an event waits at the gate.
//
// Every 5 s, the recorder's connection reads Postgres's clock and the end of flushed WAL. From these probes, package lateness dates
// unread WAL, and the commits of unacknowledged events. The clocks of Postgres and the relay needn't agree.
//
// # Locks
//
// locks.go of package postgres has the two rules that every statement on the application's tables follows. Each timeout loses the
// place in the lock's queue, so after three in a row the recorder writes leftovers instead of marks. The outcomes of locked or
// refusing rows go to outbox_relay_leftovers in the statement that moves the checkpoint.
//
// While its only outbox is locked, the recorder waits in attempts of 0.9 s that Postgres doesn't log. Each proves that this is no
// stall, and the probes of lateness run between them.
package recording
