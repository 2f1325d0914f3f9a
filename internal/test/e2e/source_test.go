package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

// publishWithSource starts a relay, publishes an event, stops the relay, and returns the event's source.
func (b *bundle) publishWithSource(changes ...string) string {
	b.Helper()
	r := b.streaming(changes...)
	b.insert(1)
	b.awaitNonePending()
	r.Terminate()
	messages := b.messages()
	return messages[len(messages)-1].Header.Get("ce-source")
}

// renameDatabase gives the database another name. The cluster must be the test's own.
func (b *bundle) renameDatabase(name string) {
	b.Helper()
	old := b.database()
	b.must(b.sql.Close(b.Context()))
	b.url = b.cluster.URL("postgres")
	b.sql = b.connect()
	b.exec(b.text(`select format('alter database %I rename to %I', $1::text, $2::text)`, old, name))
	b.exec(b.text(`select format('create database %I', $1::text)`, old)) // The cleanup drops that name.
	b.url = b.cluster.URL(name)
	b.env["OUTBOX_POSTGRES_URL"] = b.url
	b.sql = b.connect()
}

func TestSourceOutlastsARenameOfTheDatabase(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
	first := b.publishWithSource()
	b.renameDatabase("renamed")
	if got := b.publishWithSource(); got != first {
		t.Errorf("the source has changed from %s to %s", first, got)
	}
	if got := b.publishWithSource("SOURCE=/chosen"); got != "/chosen" {
		t.Errorf("with OUTBOX_SOURCE, the source is %s", got)
	}
}

func TestSourceOutlastsAMoveToAnotherSlot(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
	first := b.publishWithSource()
	b.dropSlot()
	b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
	if got := b.publishWithSource("SLOT=another"); got != first {
		t.Errorf("the source has changed from %s to %s", first, got)
	}
}
