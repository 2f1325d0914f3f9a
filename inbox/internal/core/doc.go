// Package core decides what a process of a consumer pulls, handles, acknowledges, gives back or waits for. It does no I/O, and reads no
// clock. ../../js/core is the same in JavaScript, and the stories in ../../testdata test both.
//
// The caller sets the time, reports what has happened, and then calls [Process.Decide] for the next actions.
//
// # Order
//
// A process handles its messages only while it can prove that it has all earlier ones (order.go). At a gap in the deliveries or a
// reconnect, it gives all back, and starts again. If it holds only one message, a second read of the durable consumer's info can
// restore the proof instead. So processes with and without batches can run side by side.
//
// After a crash, NATS can wait for the ack of a message that it has removed. So if a message doesn't come again, the process
// acknowledges the removed ones in its range ([AckRemoved]), unless the stream has too many gaps to list them.
//
// # The lease
//
// A lease in Postgres chooses the process that pulls. Order doesn't depend on it: two that pull at once only hold each other up.
// NATS's own pinning needs version 2.11, and a session's lock fails behind a pooler. A process renews the lease only while it gets
// messages, and the table is unlogged.
//
// # Lost commits
//
// The SQL makes these decisions, in places.sql, instances.sql and plan.sql.
//
// Each commit records its place: the sequence and the number of its newest delivery. The durable consumer's metadata names its row in
// inbox_durables, and the instance of the database that was last found complete. Each claim verifies the instance. Only if that has
// changed is the place compared with the ack floor.
//
// With concurrency, commits are out of order. So a transaction also records the other messages that its process holds, once each. The
// database then knows exactly which ones it has skipped, and goes back to the first of them. It has lost commits if the ack floor has
// passed one of those, or if fewer messages await an ack. The metadata keeps the old instance until they are all handled.
//
// To go back, the library deletes the durable consumer and creates it again. It first commits the config, so any process can finish
// that after a crash. All changes take turns under an advisory lock, since NATS has no compare-and-swap for a config.
//
// # Guards in the SQL
//
// Each commit records its place, so NATS's acks reveal a database that has lost commits (places.sql, instances.sql). A handler
// can't commit, which would keep the claims of a whole batch without their effects (transactions.sql).
//
// An ORM can report success after a rollback. So with an adapter or the SQL alone, the ack waits until pg_xact_status says that the
// transaction has committed (adapters.sql).
package core
