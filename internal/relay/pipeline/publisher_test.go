package pipeline

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink"
	"outbox-relay/sink/message"
	"outbox-relay/sink/window"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// eagerJournal records all finished events as soon as Hurry is called. It fails the test if any event is still unfinished then.
type eagerJournal struct {
	Journal
	t       *testing.T
	tracker *checkpoint.Tracker
}

func (j eagerJournal) Hurry() {
	j.tracker.Recorded(j.tracker.Batch(100, func(uint32) bool { return true }))
	if left := j.tracker.Len(); left > 0 {
		j.t.Fatalf("the round leaves %d events to another one", left)
	}
}

type noTracer struct{}

func (noTracer) Done(*event.Event, string, uint64, time.Time, time.Time, string) {}

// After skipping an event, the publisher waits until the checkpoint covers that event. This must take only one checkpoint
// write. So the publisher must not request the write until NATS has acknowledged all earlier events.
func TestSkippedEventTakesOneRound(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	link := testenv.NewProxy(t, strings.TrimPrefix(testenv.NATS(t, testenv.NATSOptions{}).URL(), "nats://"))
	config := sink.Config{Servers: []string{"nats://" + link.Addr()}, InboxPrefix: "_INBOX", MaxInflight: 100, MaxBytes: 1 << 20,
		Stream:  sink.StreamConfig{Name: "EVENTS", Subjects: "events", Create: true, Replicas: 1},
		Message: message.Config{Subject: []message.Token{{Literal: "events"}}}}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	log := slog.New(slog.DiscardHandler)
	client, err := sink.Connect(ctx, config, log)
	must(err)
	defer client.Close()
	stream, err := client.OpenStream(ctx, config.Stream)
	must(err)

	tracker := checkpoint.NewTracker(100, 0, 0)
	p := &publisher{ctx: ctx, tracker: tracker, journal: eagerJournal{t: t, tracker: tracker}, trace: noTracer{}, found: foundEvents{overtaken: -1},
		report: telemetry.NewReporter(log, telemetry.NewMetrics(prometheus.NewRegistry()))}
	p.holds = newHolds(p, Config{})
	chain := client.NewChain(sink.Origin{Stream: stream, Message: config.Message, LookEvery: time.Hour}, p, blindInspector{})
	p.sender = chain
	ended := make(chan error)
	go func() { ended <- chain.Run(ctx) }()
	defer func() {
		cancel()
		<-ended
	}()

	link.Delay(50 * time.Millisecond)
	e := &event.Event{ID: []byte("sent"), Payload: []byte("1"), Position: event.Position{Commit: 8, Ordinal: 1}}
	sent, err := tracker.Add(ctx, e.Position, 0, e.ID)
	must(err)
	must(p.sendEvent(sent, e))
	cancelled, err := tracker.Add(ctx, event.Position{Commit: 8, Ordinal: 2}, 0, []byte("cancelled"))
	must(err)
	must(p.skipEvent(cancelled, 8))
	must(p.awaitBarrier())
}

// blindInspector finds no damage.
type blindInspector struct{}

func (blindInspector) InspectOwnStream(context.Context, sink.OwnStream) error  { return nil }
func (blindInspector) InspectEnd(context.Context, sink.OwnStream) error        { return nil }
func (blindInspector) InspectConsumers(context.Context, string, time.Duration) {}
func (blindInspector) NoteStored(window.Stored)                                {}
func (blindInspector) NoteOmitted(pglogrepl.LSN)                               {}
func (blindInspector) ListStreams() []string                                   { return nil }
