package e2e

import (
	"regexp"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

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

// copyWithinCluster returns the outbox in a copy of the database, with the same variables. The cluster must be the test's own.
func (b *bundle) copyWithinCluster(name string, isFromTemplate bool) *bundle {
	b.Helper()
	to := *b
	to.url = b.cluster.URL(name)
	to.env = b.with("POSTGRES_URL=" + to.url)
	if isFromTemplate {
		b.exec(b.text(`select format('create database %I template %I', $1::text, current_database())`, name))
	} else {
		b.exec(b.text(`select format('create database %I', $1::text)`, name))
		to.runPsql(b.runClient("pg_dump", ""))
	}
	to.sql = to.connect()
	return &to
}

// useOwnSlotAndStream gives a copy what a new tenant gets: a slot, and a NATS server in which the stream is free.
func (b *bundle) useOwnSlotAndStream() {
	b.Helper()
	b.nats = testenv.NATS(b, testenv.NATSOptions{})
	b.env = b.with("SLOT=tenant", "NATS_URL="+b.nats.URL())
	b.dial()
	if b.env["OUTBOX_STREAM_MODE"] == "any" {
		b.declareStream(jetstream.StreamConfig{})
	}
}

// requireSourceRefusal requires that doctor and a start name both ways on. It returns the setting for a new outbox.
func (b *bundle) requireSourceRefusal() string {
	b.Helper()
	words := []string{"can't tell whether it replaces that database", "run `outbox-relay adopt`", "set OUTBOX_SOURCE="}
	requireWords(b, b.runToEnd(1, "doctor", "--json"), words...)
	r := b.start()
	requireEnd(b, r, 1, words...)
	if n := b.count(`select count(*) from pg_replication_slots where slot_name = $1`, b.env["OUTBOX_SLOT"]); n != 0 {
		b.Error("the refused start has created a slot")
	}
	return regexp.MustCompile(`set OUTBOX_(SOURCE=[^,]+),`).FindStringSubmatch(r.Logs())[1]
}

func TestCopyForATenantGetsItsOwnSource(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	testenv.OneVariant(t, "template")
	t.Parallel()
	for name, c := range map[string]struct {
		mode string
		copy func(*bundle) *bundle
	}{
		"template":            {"own", func(b *bundle) *bundle { return b.copyWithinCluster("tenant", true) }},
		"dump":                {"any", func(b *bundle) *bundle { return b.copyWithinCluster("tenant", false) }},
		"dump, other cluster": {"own", func(b *bundle) *bundle { return b.dumped() }},
		"disk snapshot":       {"own", func(b *bundle) *bundle { return b.startCopy(b.takeSnapshot("")) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
			if c.mode == "any" {
				b.useAnyStream(jetstream.StreamConfig{})
			}
			original := b.publishWithSource()
			tenant := c.copy(b)
			tenant.useOwnSlotAndStream()

			want := "/" + tenant.database() + "/tenant"
			if got := tenant.publishWithSource(tenant.requireSourceRefusal()); got != want {
				t.Errorf("the tenant's source is %s, want %s", got, want)
			}
			if got := tenant.publishWithSource(); got != want {
				t.Errorf("without OUTBOX_SOURCE, the tenant's source has changed to %s", got)
			}
			if got := b.publishWithSource(); got != original {
				t.Errorf("the original's source has changed from %s to %s", original, got)
			}
		})
	}
}

func TestAdoptKeepsTheSourceOfACopy(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for name, hasOwnSlot := range map[string]bool{"same slot": false, "other slot": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
			original := b.publishWithSource()
			b.dropSlot()
			moved := b.copyWithinCluster("moved", false)
			if hasOwnSlot {
				moved.useOwnSlotAndStream()
			}
			requireWords(t, moved.adopt(0, moved.with(), "--dry-run"), "keep the source "+original)
			moved.requireSourceRefusal()
			requireWords(t, moved.adopt(0, moved.with()), "Done. Start the relay")

			// The word of adopt doesn't extend to a copy of the copy.
			tenant := moved.copyWithinCluster("tenant", true)
			tenant.useOwnSlotAndStream()
			tenant.requireSourceRefusal()

			for range 2 {
				if got := moved.publishWithSource(); got != original {
					t.Errorf("the source has changed from %s to %s", original, got)
				}
			}
		})
	}
}

func TestSourceOutlastsAMoveToAnotherCluster(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
	original := b.publishWithSource()
	moved := b.dumped()
	moved.renameDatabase("moved")
	requireEnd(t, moved.start(), 1, "run `outbox-relay adopt`", "its own OUTBOX_SLOT, OUTBOX_STREAM and OUTBOX_SOURCE")
	requireWords(t, moved.adopt(0, moved.with()), "keep the source "+original, "Done. Start the relay")
	if got := moved.publishWithSource(); got != original {
		t.Errorf("the source has changed from %s to %s", original, got)
	}
}

// Nothing needs a decision if the messages are the same either way.
func TestCopyStartsIfItsSourceIsNotInDoubt(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for setting, want := range map[string]string{"SOURCE=/chosen": "/chosen", "HEADERS=minimal": ""} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			b := setupFreshOn(t, testenv.OwnPostgres(t, nil), testenv.NATSOptions{})
			b.publishWithSource()
			tenant := b.copyWithinCluster("tenant", true)
			tenant.useOwnSlotAndStream()
			if got := tenant.publishWithSource(setting); got != want {
				t.Errorf("the source is %q, want %q", got, want)
			}
		})
	}
}
