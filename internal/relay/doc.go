// Package relay moves events from a replication slot to a stream, and keeps doing so whatever fails on
// either side. It promises that each committed event is stored in the stream exactly once and in commit
// order, and that the slot's confirmed LSN never passes an event whose outcome isn't durable in Postgres.
//
// A Relay supervises sessions. One session runs at a time, and nothing of it outlives it: after an error
// the next one starts from the checkpoint. What remains in the process is the connection to NATS, the
// metrics, and the little that earlier sessions have shown (past).
//
// This package has the exported types, the supervisor (relay.go, failures.go, standby.go, stayup.go) and the wiring of a session
// (session.go, watch.go, lateness.go, locks.go, lostlinks.go). The parts are below internal; docs/internals.md describes them.
//
// # Terms
//
// The code uses the terms of docs/terms.md and docs/internals.md, and these:
//
//   - To confirm an LSN lets the slot drop the WAL before it.
//   - An event's position is its commit LSN and its ordinal, which is its number in the transaction. Only commits are ordered in WAL.
//   - A sequence is a message's number in its stream. In SQL, it is also the counter that gives a table's ids.
//   - A start is the steps with which each session begins, before it sends an event. An interim session only records what a crashed
//     one had sent.
//   - A clean stop is the checkpoint's record that no event after it was sent.
//   - A round is one turn of the recorder, which confirms earlier LSNs and then records the next outcomes.
//   - A mark is a row's status "published". It is also a message in WAL that a command such as wait asks the relay to reach
//     (postgres.RequestCatchUp). When the relay reads one, it records its position at once.
//   - The fingerprint is a value that changes whenever somebody alters the publication. The recorder's comparison checks it.
//   - The roster is the checkpoint's list of the relay's tables, if there are several.
//   - The window has the events that were sent and have no outcome.
//   - With OUTBOX_STREAM_MODE=any, a lane has the subjects that differ only in the aggregate id. They fail and recover together.
//   - A batch has rows that are published from the table instead of the slot. Their ids are recorded before any is sent. The outcomes
//     that one statement records are also a batch.
//   - The origin is a header that identifies the outbox: its Postgres cluster and slot.
//   - An inspection is a check of the stream that only diagnoses, before events are sent.
//   - Postgres begins a new timeline at each promotion or point-in-time recovery. The fork is the LSN at which it has left the old
//     one.
//   - An undone event was published, and a failover or restore has then lost its transaction. For an unchecked event or row, the relay
//     can't find out whether it was lost.
//   - An emitted event is one that the SQL function outbox_emit has written to WAL, without a row.
//   - In a move, the outbox continues in another Postgres cluster or another stream. The command adopt does that.
//   - A gap is a recorded finding that consumers may lack events, or have wrong ones. It is open until an operator closes it, by a
//     repair or by accepting the loss.
//   - An incident is a gap that only the running relay can see, such as undone events or a changed row. It has a first and a last
//     time, and up to ten examples. It stays in the checkpoint's facts until it is accepted.
//   - A hole is a range of acknowledged messages that is missing from the stream.
package relay
