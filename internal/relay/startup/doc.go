// Package startup finds out where a session starts. It gathers the facts, carries out the plan of package recovery,
// and matches the stream with the slot. An adoption changes the same facts by hand.
//
// # Phases
//
// [Open] shows the whole start. Each phase takes the results of the earlier ones, and returns its own:
//
//  1. prepare creates the slot, or replaces a lost one.
//  2. acquire takes the slot, and then claims the checkpoint.
//  3. match finds the events that the stream already has. Package window has the rules, and an example.
//  4. decide plans the backfill, and refuses to publish old rows unasked.
//  5. commit records the session's settings and checkpoint. Only then is anything sent.
//
// # A copy of the database
//
// If the checkpoint is older than the server's start or timeline, the start first asks through NATS whether another relay reads from
// another server and publishes to its stream (original.go, and original.go of package sink).
//
// A copy has the names in the source of its original's events. If they aren't its own, the start stops until the operator has said
// whether the copy is the same outbox (source.go).
//
// # A lost or unreadable slot
//
// After a lost slot, the relay records what the stream has, recreates the slot, waits for late copies, and backfills.
//
// If Postgres repeatedly fails to send a transaction, the relay moves the slot past that commit, and backfills. It doesn't do so while
// the stream may have messages from beyond that place: see endpoints.SlotFailures.
//
// # Lost messages
//
// A recent message that is missing below the stream's end is lost only if the server has restarted, and neither retention nor an
// unwatched removal explains it (missing.go of package recovery). If the stream has unrecorded events, a session records them
// before the refill, and sends nothing (loss.go). The same holds for events that a former relay stores just after the refill was recorded.
//
// # Messages that belong to no event
//
// Normally, one statement marks a row and moves the checkpoint. But a start can find a message that belongs to no event of the slot,
// as when a failover has lost the record of a sweep. It marks that row, and can't advance the checkpoint, since unrecorded events can
// lie before the message. So the same statement adds the sequence to the column marked_ahead, and later starts leave the row alone:
// see rowread.Marked.
//
// # Changed settings
//
// The checkpoint's facts have the last session's settings (settings.go of package tableset). That record has an epoch, which each
// claim carries forward. The claim of an older release doesn't, and so voids the record.
//
//   - If the marker, "keep" or the due column has changed, the start counts up to 1,000 pending rows that were published, withheld or
//     scheduled before (former_kinds.go of package inspect). With "rows", it does so before it claims anything. With "inserts", it
//     remembers the former settings for the next backfill. If those have left no trace in a row, its xmin decides, or else its
//     creation time and signs of a migration.
//   - If the message has changed after a crash, an interim session matches by id, commit and origin, and compares each row with its
//     insert.
//   - If other inserts count as events after a crash, the start does the same, but stops if gone sequences would count. A failover may
//     have lost the record of a session. So after one, the start notes those sequences as foreign, and a rollback stops, too.
//
// # Refusals that a spare and doctor foresee
//
//	refusal                                            a spare                       doctor
//	server, tables, publication, missing migration,    yes                           yes
//	  privileges
//	slot, checkpoint and stream (recovery.Decide);     yes                           yes
//	  another outbox in the stream
//	a copy with another outbox's source                yes                           yes
//	rows of former settings                            yes                           yes
//	pending rows at the first start with "rows"        if they stay pending for 4 s  the same; without a running relay,
//	                                                                                   it warns of any pending row
//	"any" to "own" after a crash                       takes over                    once the slot is free
//	gone messages after a crash and another marker     no: the relay is running      yes
//	other gone or foreign messages after a crash;      no: it takes the slot to      no
//	  a clone                                            match them
//
// A spare that was ready within the last three minutes turns a refusal because of rows into a warning, if it has made that check
// (clearance.go).
package startup
