// Package pipeline reads events from the slot and rows from the table, and publishes them in order. It reports each event's
// outcome (stored, parked or skipped) to a checkpoint.Tracker. Package recording takes the outcomes from there and writes them
// to Postgres.
//
// The stories in testdata show its behaviour case by case. Begin with testdata/README.md.
//
// # Holds
//
// outbox_relay_holds lists each parked event with a digest of its table and aggregate, in the order of parking (holds.go). An
// aggregate's first entry holds the others, its followers. The pipeline knows the held aggregates, so an event of another one costs no
// query. For an event of a held aggregate, it asks Postgres, whose rows decide: a deleted or published row holds nothing.
//
// An event is listed before any later one is sent. So after a crash, matching knows which events were left out, and followers need no
// barrier of their own.
//
// Followers are published from their rows, 1,000 at a time and in the list's order, until one is parked again. The pipeline searches
// for free followers after each retry, and every 5 s while there are any. A follower whose row is deleted is a lost event.
//
// # Following rows
//
// With OUTBOX_FOLLOW=rows, whether an insert is an event still depends only on WAL. Its row is read after a snapshot that sees its
// transaction, in the same query as the commit gate's (rowreader.go). A row that isn't sent can be a barrier.
//
// Marks, leftovers and failures carry a digest of message and due time (package rowversion), and lapse if the row has another. An
// unchanged xmin is a quicker proof.
//
// After a crash, a message belongs to an event by id and position. If it is gone, it had the version of its insert, unless the session
// has stored another in outbox_relay_changes before sending (changes.go).
//
// # Rows from the table
//
// Six jobs publish rows from the table. kinds.go has a value for each, which says how it differs from the others. All use the loop in
// rows.go, and read with pages.go.
//
//   - Backfill: the slot's exported snapshot sees exactly the rows that the slot won't deliver. Their ids are listed once, in
//     outbox_relay_backlog. The relay also backfills after a lost slot, or a change of the publication.
//   - Retry and replay: a signed request passes through WAL, so the relay gets it in commit order.
//   - Sweep (sweeper.go of package housekeeping): the slot catches up first, so that no row is sent by both.
//   - Release: see Holds.
//   - Refill: the rows of lost messages are sent again, before any new event (refill.go).
//
// These rows are visible already, so at the commit gate they wait only for the synchronous standbys.
//
// # Events without a row
//
// outbox_emit writes a signed logical message only if a registered slot has been fully created, since such a slot delivers every
// later commit. Otherwise it inserts into outbox_relay_deferred, which the relay empties and emits in one transaction.
package pipeline
