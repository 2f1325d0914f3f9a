package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

func listChecks(d ops.Diagnosis, states ...string) (names []string) {
	for _, c := range d.Checks {
		if len(states) == 0 || slices.Contains(states, c.State) {
			names = append(names, c.Group+"."+c.Name)
		}
	}
	return names
}

func TestDoctorListsEveryCheck(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	b.streaming()
	want := listChecks(b.diagnose())
	closed := fmt.Sprint("127.0.0.1:", testenv.FreePort(t))
	for _, change := range []string{"TABLE=absent", "NATS_URL=nats://" + closed, "POSTGRES_URL=postgres://" + closed + "/app"} {
		got := slices.DeleteFunc(listChecks(b.diagnose(change)), func(name string) bool { return strings.HasPrefix(name, "relay.") })
		if !slices.Equal(got, want) {
			t.Errorf("with %s, doctor lists\n%v, want\n%v", change, got, want)
		}
	}
}

func TestRowSecurityHidesItsSymptoms(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupAlone(t, nil) // the remedy changes the role
	b.publishAndStop(func() { b.insert(1) })
	b.exec(b.text(`select string_agg(format('alter table %I enable row level security', tablename), ';') from pg_tables where schemaname = 'public'`))
	d := b.diagnose()
	if faults := listChecks(d, "fault"); !slices.Equal(faults, []string{"postgres.row_security"}) {
		t.Fatalf("doctor finds %v", faults)
	}
	cause := d.Checks[slices.IndexFunc(d.Checks, func(c ops.Check) bool { return c.State == "fault" })]
	requireEnd(t, b.start(), 1, cause.Found)
	for _, command := range []string{"status", "wait"} {
		requireEnd(t, testenv.StartRelay(t, b.asRelay(b.with()), command), 1, cause.Found)
	}
	b.exec(cause.SQL)
	scene{bundle: b, relay: b.streaming()}.requireHealthy()
}

func TestRetiredStreamEndsItsProblem(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	b.useAnyStream(jetstream.StreamConfig{Subjects: []string{"events.order.>"}}, jetstream.StreamConfig{Name: "INVOICES", Subjects: []string{"events.invoice.>"}})
	s := scene{bundle: b, relay: b.streaming()}
	b.requireStatus("published", slices.Concat(b.insertOf("order"), b.insertOf("invoice")))
	b.must(b.js.DeleteStream(t.Context(), "INVOICES"))
	s.requireShownByRelay(problem.SubjectUnserved)
	b.acceptGaps(b.remedyFor("stream INVOICES"))
	s.requireOver(kinds{problem.SubjectUnserved})
	s.requireHealthy()
}

func (b *bundle) listConsumerNames() (names []string) {
	var status struct {
		Consumers struct{ Durable []struct{ Name string } }
	}
	b.runForJSON(0, &status, "status")
	for _, c := range status.Consumers.Durable {
		names = append(names, c.Name)
	}
	slices.Sort(names)
	return names
}

func TestNeighboursConsumersDontCount(t *testing.T) {
	testenv.Full(t)
	for _, mode := range []string{"own", "any"} {
		t.Run(mode, func(t *testing.T) {
			b := setupVerdict(t, testenv.NATSOptions{})
			b.env["OUTBOX_STREAM_MODE"] = mode
			b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.>", "audit.>"}})
			for name, filters := range map[string][]string{"all": nil, "mixed": {"audit.>", "events.order.*"}, "neighbour": {"audit.>"}} {
				_, err := b.js.CreateConsumer(t.Context(), "EVENTS", jetstream.ConsumerConfig{Durable: name, FilterSubjects: filters})
				b.must(err)
			}
			b.streaming()
			b.requireStatus("published", b.insert(1))
			if names := b.listConsumerNames(); !slices.Equal(names, []string{"all", "mixed"}) {
				t.Errorf("status lists %v", names)
			}
		})
	}
}

func TestFailedAdoptRecordsNoLoss(t *testing.T) {
	testenv.CI(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	b.publishAndStop(func() { b.insert(3) })
	wrong := setupFresh(t)
	wrong.declareStream(jetstream.StreamConfig{Name: "OVERLAPPING"})
	requireWords(t, b.adopt(1, b.with("NATS_URL="+wrong.nats.URL()), "--stream-lost"), "overlap")
	b.runToEnd(0, "verify")
	scene{bundle: b, relay: b.streaming()}.requireHealthy()
	b.runToEnd(0, "verify")
}

// The unedited permissions.conf lets the relay read messages only in EVENTS.
func TestDoctorFindsUnreadableMessages(t *testing.T) {
	testenv.Full(t)
	const permission = "$JS.API.STREAM.MSG.GET.ORDERS"
	b := setupVerdict(t, testenv.NATSOptions{})
	b.useAnyStream(jetstream.StreamConfig{Name: "ORDERS"})
	b.streaming()
	ids := b.insert(1)
	b.requireStatus("published", ids)
	if c := b.findCheck("may_read"); c.State != "warning" || !strings.Contains(c.Remedy, permission) {
		t.Errorf("doctor has %+v", c)
	}
	show := b.startCommand("show", ids[0])
	show.Wait(time.Minute)
	if said := show.Logs(); !strings.Contains(said, permission) || strings.Contains(said, "permissions.conf does") {
		t.Errorf("show says:\n%s", said)
	}
}

// Without rows or a record of its subjects, nothing shows that the other stream takes its events.
func TestDeletedStreamWithUnknownSubjects(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	b.env["OUTBOX_AFTER_PUBLISH"] = "delete"
	b.useAnyStream(jetstream.StreamConfig{Subjects: []string{"events.order.>"}}, jetstream.StreamConfig{Name: "INVOICES", Subjects: []string{"events.invoice.>"}})
	b.publishAndStop(func() { b.insertOf("invoice") })
	b.exec(`update outbox_relay_checkpoints set facts = facts - 'subjects'`)
	b.must(b.js.DeleteStream(t.Context(), "INVOICES"))
	s := scene{bundle: b, relay: b.streaming()}
	b.requireNoRows(b.insertOf("order"))
	b.remedyFor("stream INVOICES")
	s.requireShownByRelay(problem.SubjectUnserved)
	b.acceptGaps(b.remedyFor("stream INVOICES"))
	b.requireNothingWrong()
}

func TestStreamWithoutRoomForAnotherEvent(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	b.streaming()
	b.requireStatus("published", b.insert(2))
	info := b.stream().CachedInfo()
	info.Config.MaxBytes = int64(info.State.Bytes) + 50
	info.Config.Discard = jetstream.DiscardNew
	b.declareStream(info.Config)
	requireWords(t, b.runToEnd(0, "status"), "BLOCKED", "stream EVENTS is full")
}

func TestStatusSeesDeniedSubjects(t *testing.T) {
	testenv.Full(t)
	b := setupVerdict(t, testenv.NATSOptions{})
	b.env["OUTBOX_SUBJECT"] = "shop.{aggregate_type}.{event_type}" // permissions.conf doesn't allow it
	b.useAnyStream(jetstream.StreamConfig{Subjects: []string{"shop.>"}})
	testenv.StartRelay(t, b.env).WaitLog("msg=streaming")
	requireWords(t, b.remedyFor("NATS denies publishing on shop."), `"shop.*.*"`)
}
