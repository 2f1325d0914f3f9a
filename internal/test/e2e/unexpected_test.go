package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

var (
	// meaningfulCodes are SQLSTATEs that can make the relay give something up, or stop.
	meaningfulCodes = strings.Fields("42501 42704 XX000 XX001 22000 55000")
	// otherCodes has an SQLSTATE of each remaining class, and one of no class.
	// Source: https://www.postgresql.org/docs/18/errcodes-appendix.html
	otherCodes = strings.Fields(`01000 02000 03000 08000 09000 0A000 0B000 0F000 0L000 0P000 0Z000 10608 20000 21000 23000 24000 25000
		26000 27000 28000 2B000 2D000 2F000 34000 38000 39000 3B000 3D000 3F000 40000 42P01 42703 44000 53000 54000 57000 58000 72000
		F0000 HV000 P0000 ZZ999`)
)

// commitAround commits rows and emitted events. The payload of the third of its five events has the word.
func (b *bundle) commitAround(word string) []string {
	b.Helper()
	b.exec(`begin`)
	ids := slices.Concat(b.insert(1), b.emitMany(1), []string{b.emitOne(`'"` + word + `"'`)}, b.emitMany(1), b.insert(1))
	b.exec(`commit`)
	return ids
}

// awaitMessages waits until the stream has had so many messages, and fails if the relay ends before.
func (b *bundle) awaitMessages(r *testenv.Relay, n int) {
	b.Helper()
	testenv.Eventually(b, fmt.Sprint(n, " messages"), func() bool {
		if !r.Running() {
			b.Fatal("the relay has ended")
		}
		return b.last() >= uint64(n)
	})
}

// requireNothingGivenUp checks that the stream has exactly these events, and that the relay has parked or skipped none.
func (b *bundle) requireNothingGivenUp(r *testenv.Relay, want []string) {
	b.Helper()
	b.awaitMessages(r, len(want))
	b.runToEnd(0, "wait")
	b.requireStream(want)
	if n := b.count(`select (select count(*) from outbox_relay_skipped) + count(*) from events where id = any ($1) and status = 'failed'`, want); n > 0 {
		b.Errorf("%d events are parked or skipped", n)
	}
	requireNotLogged(b, r, "recovering missed events", "slot_advance", "start-over")
	requireLeaves(b, r)
}

// crashDuring kills the relay once the stream has the events of commit, which the relay hasn't recorded.
func (b *bundle) crashDuring(r *testenv.Relay, commit func() []string) []string {
	b.Helper()
	release := b.holdRecording()
	before := int(b.last())
	ids := commit()
	b.awaitMessages(r, before+len(ids))
	b.killUnrecorded(r, release)
	return ids
}

func failWalsenderOnce(b *bundle, codes []string) {
	in := b.useInjector()
	r := b.streaming()
	var want []string
	for _, code := range codes {
		in.inject(injection{text: "at " + code, answer: injectedError(code), times: 1})
		want = append(want, b.commitAround("at "+code)...)
		in.awaitInjected(r)
		b.awaitMessages(r, len(want))
	}
	b.requireNothingGivenUp(r, want)
}

func failLookaheadOnce(b *bundle, codes []string) {
	in := b.useInjector()
	r := b.streaming()
	var want []string
	for _, code := range codes {
		want = append(want, b.crashDuring(r, func() []string { return append(b.commitAround("at "+code), b.emitMany(1)...) })...)
		want = append(want, b.emitMany(1)...)
		in.inject(injection{text: "at " + code, answer: injectedError(code), times: 1})
		r = b.streaming()
		in.awaitInjected(r)
		b.awaitMessages(r, len(want))
		b.runToEnd(0, "wait")
	}
	b.requireNothingGivenUp(r, want)
}

func failRecorderOnce(b *bundle, codes []string) {
	in := b.useInjector()
	r := b.streaming()
	var want []string
	for i, code := range codes {
		statement := []string{"set commit_lsn", "pg_current_snapshot"}[i%2]
		in.inject(injection{application: recorderName, text: statement, answer: injectedError(code), times: 1})
		want = append(want, b.commitAround("any")...)
		waiting := b.startCommand("wait")
		in.awaitInjected(r)
		requireEnd(b, waiting, 0)
	}
	b.requireNothingGivenUp(r, want)
}

var passingFailures = map[string]func(*bundle, []string){"walsender": failWalsenderOnce, "lookahead": failLookaheadOnce, "recorder": failRecorderOnce}

func TestOneErrorCostsNoEvent(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for place, fail := range passingFailures {
		run := func(t *testing.T, codes []string) {
			t.Parallel()
			b := setup(t)
			b.env = b.with(noWindow)
			fail(b, codes)
		}
		t.Run(place, func(t *testing.T) { run(t, meaningfulCodes) })
		t.Run(place+" with other classes", func(t *testing.T) {
			testenv.Full(t)
			testenv.OneVersion(t)
			run(t, otherCodes)
		})
	}
}

func TestOneErrorWithOtherSettings(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	for place, fail := range passingFailures {
		for _, settings := range []string{"AFTER_PUBLISH=keep", "AFTER_PUBLISH=delete FOLLOW=rows", "STREAM_MODE=any"} {
			t.Run(place+" "+settings, func(t *testing.T) {
				t.Parallel()
				var b *bundle
				if settings == "AFTER_PUBLISH=keep" { // it allows only one table
					b = setup(t)
				} else {
					b = setupTenants(t, 1).bundle
				}
				b.env = b.with(append(strings.Fields(settings), noWindow)...)
				if b.env["OUTBOX_STREAM_MODE"] == "any" {
					b.declareStream(jetstream.StreamConfig{Duplicates: time.Hour})
				}
				fail(b, []string{"XX000", "42704"})
			})
		}
	}
}

// None of these shows that the transaction can never be read.
func TestWalsenderFailuresThatSkipNothing(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	unreadableWAL := injectedError("XX001")
	unreadableWAL.File = "xlogutils.c"
	noPublication := injectedError("42704")
	noPublication.Routine = "get_publication_oid"
	for name, failure := range map[string]injection{
		"a value, for a while":        {answer: injectedError("XX000"), times: 3},
		"no publication, for a while": {answer: noPublication, times: 3},
		"a warning, for a while":      {answer: &pgproto3.NoticeResponse{Severity: "WARNING", Code: "55000"}, times: 3},
		"unreadable WAL":              {answer: unreadableWAL, times: 5},
		"another missing object":      {answer: injectedError("42704"), times: 5},
		"the end of the stream":       {answer: &pgproto3.CommandComplete{CommandTag: []byte("COPY 0")}, times: 2},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "a value, for a while" && name != "no publication, for a while" {
				testenv.Full(t)
			}
			t.Parallel()
			b := setup(t)
			in := b.useInjector()
			r := b.streaming(noWindow)
			failure.text = "failing"
			in.inject(failure)
			want := b.commitAround("failing")
			in.awaitInjected(r)
			b.requireNothingGivenUp(r, want)
		})
	}
}

// An earlier session has read the transaction, and its messages are consumed. If the lookahead skipped it, they would count for
// the later events, which would be lost.
func TestLookaheadSkipsNothingThatWasPublished(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	b.workQueue()
	in := b.useInjector()
	sent := b.crashDuring(b.streaming(), func() []string { return b.commitAround("failing") })
	b.consume(len(sent))
	later := b.emitMany(4)
	in.inject(injection{text: "failing", answer: injectedError("XX000"), times: 4})
	in.awaitInjected(b.streaming())
	b.runToEnd(0, "wait")
	b.requireStream(later)
}

// Once the lookahead has left a transaction's rows to the backfill, the reader must not publish them, even if it could.
func TestReaderSkipsWhatTheLookaheadHasSkipped(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	in := b.useInjector()
	requireLeaves(t, b.streaming(noWindow))
	ids := append(b.commitAround("failing"), b.commitAround("readable")...)
	b.exec(`alter publication outbox_relay set (publish = 'insert')`) // the next start makes a backfill
	in.inject(injection{text: "failing", answer: injectedError("XX000"), times: 4})
	r := b.streaming(noWindow)
	r.WaitLog("the rest of a transaction can't be read")
	b.requireStatus("published", ids[len(ids)-1:])
	b.requireOnce(slices.Delete(ids, 2, 4))
	requireWords(t, b.runToEnd(0, "status"), "'unsendable'")
}

func TestLastingErrorEndsTheRelay(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	in := b.useInjector()
	requireLeaves(t, b.streaming(noWindow))
	before := b.commitAround("readable")
	after := b.commitAround("failing")
	in.inject(injection{text: "failing", answer: injectedError("XX002"), times: forever})
	began := time.Now()
	r := b.start(noWindow)
	b.requireStatus("published", before[len(before)-1:])
	r.Wait(5 * time.Minute)
	requireEnd(t, r, 1, "without progress", "injected error", "Keep the slot")
	if lasted := time.Since(began); lasted < 2*time.Minute {
		t.Errorf("the relay gave up after %s", lasted)
	}
	in.inject(injection{})
	b.requireNothingGivenUp(b.streaming(noWindow), append(before, after...))
}

// These statements decide whether an event is parked or skipped.
func TestOneFailedReadGivesNothingUp(t *testing.T) {
	testenv.CI(t)
	testenv.OneVariant(t, "a new secret 42501")
	testenv.OneVersion(t)
	t.Parallel()
	for _, code := range []string{"XX001", "22000", "42501"} {
		for name, statement := range map[string]string{"the state of a retried row": "as retried_attempts", "a retried row": `"payload"`} {
			t.Run(name+" "+code, func(t *testing.T) {
				t.Parallel()
				b := setup(t)
				in := b.useInjector()
				r := b.streaming()
				ids := b.reject(1)
				b.requireStatus("failed", ids)
				b.fix()
				in.inject(injection{application: recorderName, text: statement, answer: injectedError(code), times: 1})
				b.exec(`select outbox_retry($1)`, ids[0])
				in.awaitInjected(r)
				b.runToEnd(0, "wait")
				if b.last() != 1 {
					t.Fatal("the row was given up")
				}
				b.requireNothingGivenUp(r, ids)
			})
		}
		t.Run("a new secret "+code, func(t *testing.T) {
			t.Parallel()
			b := setup(t)
			in := b.useInjector()
			r := b.streaming()
			in.inject(injection{application: recorderName, text: "secret, since", answer: injectedError(code), times: 1})
			b.exec(`begin; select outbox_relay_rotate_secret()`)
			ids := b.emitMany(1)
			b.exec(`commit`)
			in.awaitInjected(r)
			b.runToEnd(0, "wait")
			b.requireNothingGivenUp(r, ids)
		})
	}
}

// A start explains this code with a fault of the table. In a failover, any statement can get it.
func TestSQLStateAloneEstablishesNoFault(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setupPartitioned(t)
	in := b.useInjector()
	r := b.streaming()
	in.inject(injection{application: recorderName, text: `check_partition_key"(pg_catalog`, answer: injectedError("55000"), times: 1})
	b.exec(`select pg_terminate_backend(active_pid) from pg_replication_slots where slot_name = $1`, b.slot())
	in.awaitInjected(r)
	b.requireNothingGivenUp(r, b.insert(1))
}

// Each failing session writes the checkpoint. The reported gap must still begin before the events that are lost.
func TestStartOverAfterWALIsMissing(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	b := setup(t)
	in := b.useInjector()
	requireLeaves(t, b.streaming(noWindow))
	ids := b.commitAround("readable")
	b.emitOne(`'"failing"'`)
	in.inject(injection{text: "failing", answer: injectedError("58P01"), times: forever})
	r := b.start(noWindow)
	r.WaitLog("#an-unreadable-slot")
	b.requireStatus("published", ids[len(ids)-1:])
	// A keepalive can move the checkpoint a little, so take the time of its last move.
	var confirmed string
	var stuck time.Time
	testenv.Eventually(t, "a later session that hasn't moved the checkpoint", func() bool {
		if now := b.text(`select confirmed_lsn::text from outbox_relay_checkpoints`); now != confirmed {
			confirmed = now
			stuck = b.now().Add(time.Second)
		}
		return b.count(`select count(*) from outbox_relay_checkpoints where updated_at > $1`, stuck.Add(time.Second)) == 1
	})
	requireLeaves(t, r)
	b.awaitFreeSlot()
	b.runToEnd(0, "adopt", "--start-over", "--yes")
	if b.count(`select count(*) from outbox_relay_checkpoints where (facts #>> '{slot_gap,from}')::timestamptz < $1`, stuck) != 1 {
		t.Error("the gap begins after the relay got stuck")
	}
	b.streaming(noWindow)
	b.runToEnd(0, "wait")
	b.requireStream(ids)
}
