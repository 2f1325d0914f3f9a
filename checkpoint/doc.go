// Package checkpoint keeps the durable record of how far the stream has followed the outbox. It owns the
// checkpoint's position and the tables that move with it: history, batches, backlog, leftovers, recent, lost and holds. The packages
// provenance, tableset and skipped own the other records; docs/internals.md lists the writers of each table.
//
// It promises that checkpoint and rows never contradict each other. One statement moves the checkpoint and
// writes what became of the events up to there, and it does nothing if another relay has claimed the
// checkpoint meanwhile.
//
//   - store.go has the life of a checkpoint: create, claim, begin, end.
//   - advance.go has the statement that moves it, and leftovers.go the outcomes that could not be written
//     with it.
//   - batch.go and backlog.go record which rows of the table are being published, and history.go the older
//     checkpoints.
//   - recent.go lists the messages of the last minutes, and lost.go those that must be sent again.
//   - holds.go lists each aggregate's parked events, and holds_lost.go finds the followers whose rows were deleted.
//   - report.go, park.go and drop.go are for the commands of an operator.
//   - tracker.go shares a tracker.Tracker, which decides what may be recorded, between goroutines.
//
// # The checkpoint and the slot
//
// outbox_relay_checkpoints has a row per slot, in the events' database, so both fail over together.
//
//   - A record is one statement, so a frozen relay holds no lock. If a commit's result is unknown, the relay claims a new epoch and
//     reads the checkpoint.
//   - An old snapshot keeps every version of the row, so writes find it by its address. See also provenance.Record.StoreOutOfLine and
//     postgres.WhereSlot.
//   - The confirmed LSN is the end of a Commit message, or of a keepalive outside a transaction. A computed one could miss the next
//     transaction.
//   - A crash can move the slot back, so events at or below the checkpoint are ignored.
//   - Postgres gives the slot to one walsender, and takes it from a frozen relay. The successor claims a new epoch once it reads the
//     slot. The old relay's writes then change nothing, and the chain refuses its messages unless they belong there.
//
// # The refill from rows
//
// The statement that records a step also lists the row of each sequence in outbox_relay_recent. An entry goes after 10 minutes, once a
// loss check has found that the stream lacks nothing.
//
//  1. The relay compares that list with the stream at each start and reconnect, and every 10 s (audit/recent.go, startup/loss.go).
//     A sequence beyond the stream's end is lost. recovery/missing.go judges other missing ones.
//  2. It records the lost messages in outbox_relay_lost (lost.go).
//  3. It sends them with new ids, which the duplicate window doesn't drop (pipeline/refill.go). Each step of the checkpoint lists its
//     messages as recent again, so a crash or a second power cut only repeats the matching.
//
// If the sequence has gone back, a repeat of a neighbour takes the place of a row that can't be sent, or of a hole from an
// earlier cut. If no row can be repeated, the refill is abandoned, and the relay stops.
package checkpoint
