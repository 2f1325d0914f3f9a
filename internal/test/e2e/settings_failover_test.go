package e2e

import (
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// In these tests, a failover loses a whole session of the relay, with the record of its settings.

// setupLostSession returns a table with unsent rows, and a standby that has these rows and gets nothing more.
func setupLostSession(t *testing.T, crashes bool, insert string, variables ...string) (followed, *pair) {
	t.Helper()
	testenv.OneVersion(t)
	t.Parallel()
	g := setupGuestOn(t, startPrimary(t), changingBox, append([]string{"FOLLOW=rows", timedMarker, "COLUMN_ID=id"}, variables...)...)
	f := followed{g, "box", "sent = null"}
	f.migrate()
	f.exec(`alter role current_user set search_path = public, outbox_relay`) // for awaitSlots
	p := addStandby(t, f.bundle)
	f.createWorkQueue()
	r := f.streaming()
	p.awaitSlots(f.slot())
	if crashes {
		r.Kill()
	} else {
		requireLeaves(t, r)
	}
	f.awaitFreeSlot()
	f.run(insert)
	p.awaitSlots(f.slot())
	standby := p.onStandby()
	testenv.Eventually(t, "the rows on the standby", func() (hasRows bool) {
		f.must(standby.QueryRow(t.Context(), `select exists (select from box)`).Scan(&hasRows))
		return hasRows
	})
	p.link.Refuse(true)
	p.link.Cut()
	return f, p
}

func TestFailoverLosesAChangeOfTheMessage(t *testing.T) {
	testenv.Full(t)
	const change = "PAYLOAD_COLUMNS=id,payload"
	f, p := setupLostSession(t, false, `insert into {} (id, payload) values (1, 'a'), (2, 'b')`)
	r := f.streaming(change)
	f.awaitRows(2, "box where sent is not null")
	r.Kill()
	p.promote()

	f.streaming(change)
	f.upsert(3, "c")
	f.awaitRows(3, "box where sent is not null")
	if n := f.last(); n != 3 {
		t.Errorf("the stream has %d messages for 3 rows", n)
	}
}

const fewerPendingValues = "STATUS_PENDING=new"

// loseChangeOfMarker leaves a gone message of row 2. Under the recorded settings, it would count for row 1, which was never sent.
func loseChangeOfMarker(t *testing.T) followed {
	t.Helper()
	f, p := setupLostSession(t, true, `insert into {} (id, state) values (1, 'queued'), (2, 'new')`,
		slices.Concat(newMarker, []string{"STATUS_PENDING=new,queued"})...)
	r := f.streaming(fewerPendingValues)
	f.awaitRows(1, "box where state = 'sent'")
	f.consume(1)
	r.Kill()
	p.promote()
	return f
}

func (f followed) awaitEventOfRow(id string) {
	f.Helper()
	testenv.Eventually(f, "the event of row "+id, func() bool {
		return slices.ContainsFunc(f.messages(), func(m message) bool { return m.Header.Get("ce-id") == id })
	})
}

func TestFailoverLosesAChangeOfTheMarker(t *testing.T) {
	testenv.Full(t)
	const remedy = "adopt --stream-end"
	f := loseChangeOfMarker(t)
	said := f.expect(1, remedy, "doctor", fewerPendingValues)
	said += f.expect(1, remedy, "run", fewerPendingValues)
	if strings.Contains(said, "start once with the former variables") {
		t.Fatalf("the remedy would lose row 1:\n%s", said)
	}
	f.awaitFreeSlot()
	f.expect(1, remedy, "run") // a rollback
	f.awaitFreeSlot()
	f.expect(0, "Done", remedy+" --yes")
	f.streaming()
	f.awaitEventOfRow("1")
}

// If no start after the failover has the changed settings, neither server has a trace of them. The warning must lead to the row.
func TestFailoverLosesAChangeThatIsRolledBack(t *testing.T) {
	testenv.Full(t)
	f := loseChangeOfMarker(t)
	requireWords(t, f.streaming().Logs(), "first_id=1 last_id=1", "rolled back a setting")
	f.awaitRows(2, "box where state = 'sent'")
	f.expect(0, "", "replay --id 1 --yes")
	f.awaitEventOfRow("1")
}
