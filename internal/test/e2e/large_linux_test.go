package e2e

import (
	"os"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// startCapped starts a relay with the memory settings of deploy/.
func (b *bundle) startCapped(changes ...string) *testenv.Relay {
	b.env["GOMEMLIMIT"] = "160MiB"
	return b.streaming(changes...)
}

// requirePeakBelow checks the highest resident memory, at which a container is killed.
func (b *bundle) requirePeakBelow(r *testenv.Relay, mebibytes int) {
	b.Helper()
	peak := b.peakMemory(r) >> 20
	b.Logf("the relay took at most %d MiB", peak)
	if peak >= mebibytes {
		b.Errorf("the relay took %d MiB, want less than %d", peak, mebibytes)
	}
}

// requirePeakWithinDefaults checks the memory of a relay with small events and the default settings. The garbage collector may use
// all of its soft limit, which doesn't count the program's own pages.
func (b *bundle) requirePeakWithinDefaults(r *testenv.Relay) {
	b.Helper()
	const softLimit = 64 + 48 // in MiB: OUTBOX_MAX_INFLIGHT_BYTES, and what docs/configuration.md adds to it
	program, err := os.Stat(testenv.RelayBinary(b))
	b.must(err)
	b.requirePeakBelow(r, softLimit+int(program.Size()>>20))
}

// setupLarge has its own server, since every slot of a server reads its large WAL.
func setupLarge(t *testing.T, options testenv.NATSOptions) *bundle {
	testenv.OneVersion(t)
	t.Parallel()
	return setupFreshOn(t, testenv.OwnPostgres(t, nil), options)
}

func (b *bundle) insertOfSize(mebibytes int) (id string) {
	return b.text(`insert into events (aggregate_type, event_type, payload) values ('order', 'large', to_jsonb(repeat('x', $1::int << 20))) returning id`, mebibytes)
}

func TestLargeInputIsNotHeld(t *testing.T) {
	testenv.Full(t)
	b := setupLarge(t, testenv.NATSOptions{})
	backlog := b.insertOfSize(80)
	r := b.startCapped()
	const large = `repeat('x', 80 << 20)`
	for _, arguments := range []string{`false, 'audit', ` + large, `true, ` + large + `, 'x'`,
		`true, 'outbox_relay:' || 'events'::regclass::oid, ` + large,
		`true, 'outbox_event:' || 'events'::regclass::oid, repeat('0', 64) || E' 1 1 1 - - -\n' || ` + large} {
		b.exec(`select pg_logical_emit_message(` + arguments + `)`)
	}
	row := b.insertOfSize(80)
	emitted := b.emitOne(`repeat('x', 64 << 20)`)
	next := b.insert(1)
	b.requireStatus("published", next)
	b.requireStream(next)
	b.requirePeakBelow(r, 80)
	b.requireFailed(backlog, "the relay reads at most")
	b.requireFailed(row, "the relay reads at most")
	if got := b.text(`select string_agg(id || (event ->> 'left_out'), ',') from outbox_relay_leftovers`); got != emitted+`{"payload": 67108864}` {
		t.Errorf("the leftovers are %s", got)
	}
}

func TestLargestEventsAreKeptWithinMemoryLimit(t *testing.T) {
	testenv.Full(t)
	b := setupLarge(t, testenv.NATSOptions{})
	r := b.startCapped()
	const (
		bytes = `decode(repeat('ff', 32 << 20), 'hex')`
		text  = `repeat('x', 32 << 20)`
	)
	b.exec(`begin`)
	first := b.emitOne(bytes)
	second := b.emitOne(text)
	row := b.insertOfSize(31)
	b.emitOne(`'1', aggregate_id => repeat('%', 31 << 20)`)
	next := b.insert(1)
	b.exec(`commit`)
	b.requireStatus("published", next)
	b.requirePeakBelow(r, 256)
	b.requireFailed(row, "max_payload")
	if b.count(`select count(*) from outbox_relay_leftovers where case id
		when $1 then (event ->> 'payload')::bytea = `+bytes+` when $2 then event ->> 'payload' = `+text+` end`, first, second) != 2 {
		t.Error("the payloads are not kept")
	}
}

func TestLargeEventsArePublishedVerbatim(t *testing.T) {
	testenv.CI(t)
	b := setupLarge(t, testenv.NATSOptions{MaxPayload: 16 << 20})
	b.startCapped()
	b.exec(`truncate outbox_relay_secret; insert into outbox_relay_secret (since) values ('epoch')`) // the relay doesn't know this one yet
	messages := b.requireStream([]string{b.insertOfSize(5), b.emitOne(`'"' || repeat('x', 5 << 20) || '"'`)})
	for _, m := range messages {
		if string(m.Data) != `"`+strings.Repeat("x", 5<<20)+`"` {
			t.Errorf("%s has %d bytes: %.20s", m.id, len(m.Data), m.Data)
		}
	}
}
