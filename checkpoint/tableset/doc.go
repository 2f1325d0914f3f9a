// Package tableset decides which tables a session has, under which names, and which of them have a fault.
//
// A table is known by its OID. Its name is part of its events' ids, and after a crash the relay must find in the
// slot exactly the events that it has sent. So the checkpoint has a Roster of the tables, and names and membership
// change only while no event is unrecorded. roster.go makes that decision, catalog.go and store.go read its facts,
// set.go and inspect.go load the tables, changes.go follows them, and unknown.go decides about events of other tables.
//
// # A table that can't be read
//
// After a crash, an interim session with the old roster records first. A table that stays locked is left out (committed_several.go of
// package recording). Before the relay leaves out a table's pending row, it notes that a backfill is due. With OUTBOX_FOLLOW=rows, it
// leaves an insert to the sweep instead, and lists it in the checkpoint's facts until it has an outcome (unread.go of package
// recording).
//
// Before the relay goes back to an older checkpoint, it notes how far each table was recorded (resends_until). No backfill would find
// those rows, so it waits for their table.
//
// # A table that joins
//
// A new table changes the publication's fingerprint. If the first table's part of it and the other memberships in the roster are
// unchanged, the slot has missed nothing, and only the new table is backfilled. The roster says that its backlog is due before the
// checkpoint accepts the fingerprint.
package tableset
