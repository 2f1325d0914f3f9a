package checkpoint_test

import (
	"testing"

	"outbox-relay/checkpoint"
)

// parkTwice records an event as parked twice, and returns the number of records in outbox_relay_leftovers. The callback runs
// between the two writes, and can change the event. The event's insert is older than both writes.
func parkTwice(t *testing.T, between func(*bundle, *checkpoint.Store, checkpoint.Outcomes)) string {
	b := setup(t)
	store, _ := b.begun("relay")
	o := outcomes(b.rows()[0], "absent")
	o.Items[1].Position = step.Position
	b.must(b.sql.QueryRow(t.Context(), `select pg_current_xact_id()::xid::text::bigint`).Scan(&o.Items[1].XID))
	_, err := store.Advance(t.Context(), step, o)
	b.must(err)
	between(b, store, o)
	_, err = store.Advance(t.Context(), step, o)
	b.must(err)
	return b.text(`select count(*)::text from outbox_relay_leftovers`)
}

// After returning to an older checkpoint, a session parks the same event again. That must not leave a second record.
func TestEventParkedAgainKeepsItsRecord(t *testing.T) {
	kept := parkTwice(t, func(b *bundle, store *checkpoint.Store, _ checkpoint.Outcomes) {
		_, err := store.Claim(t.Context())
		b.must(err)
	})
	if kept != "1" {
		t.Errorf("%s records are kept of one event", kept)
	}
}

// A lagging relay parks two different events with the same id and reason, in two calls of Advance. Both records must be kept.
func TestNamesakesParkedForOneReason(t *testing.T) {
	kept := parkTwice(t, func(_ *bundle, _ *checkpoint.Store, o checkpoint.Outcomes) { o.Items[1].Position.Commit++ })
	if kept != "2" {
		t.Errorf("%s records are kept of two events", kept)
	}
}
