package audit

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/event"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// runAuditor returns an auditor that runs until the test ends.
func runAuditor(t *testing.T, config Config) *Auditor {
	a := New(config)
	var running sync.WaitGroup
	running.Go(func() { _ = a.Run(t.Context()) })
	t.Cleanup(running.Wait)
	return a
}

func TestFindLastMessage(t *testing.T) {
	atEvent := record.Checkpoint{Sequence: 5, MessageID: "e5", Position: event.Position{Commit: 100, Ordinal: 1}}
	afterEvent := record.Checkpoint{Sequence: 5, Position: atEvent.Position}
	store := func(sequence uint64, id, run string) window.Stored {
		return window.Stored{Sequence: sequence, Event: &event.Event{ID: []byte(id), Run: run}}
	}
	for name, c := range map[string]struct {
		checkpoint   record.Checkpoint
		found        map[int]uint64
		stored       []window.Stored
		acknowledged uint64
		want         lastMessage
	}{
		"only others have published": {checkpoint: record.Checkpoint{Sequence: 5}},
		"the checkpoint's event":     {checkpoint: atEvent, acknowledged: 5, want: lastMessage{sequence: 5, id: "e5"}},
		"a foreign message after it": {checkpoint: afterEvent, want: lastMessage{sequence: 5, isForeign: true}},
		"events found at the start":  {checkpoint: atEvent, found: map[int]uint64{0: 7, 1: 6}, want: lastMessage{sequence: 7}},
		"an ack without an outcome":  {checkpoint: atEvent, acknowledged: 6, want: lastMessage{sequence: 6}},
		"a replayed event":           {checkpoint: afterEvent, stored: []window.Stored{store(6, "e1", "run")}, want: lastMessage{sequence: 6, id: "e1:run"}},
		"an overtaken event":         {stored: []window.Stored{store(2, "e1", ""), store(1, "e2", "")}, want: lastMessage{sequence: 2, id: "e1"}},
	} {
		a := New(Config{Checkpoint: c.checkpoint, Found: window.Found{Stored: c.found}})
		for _, s := range c.stored {
			a.NoteStored(s)
		}
		if got := a.findLastMessage(c.acknowledged); got != c.want {
			t.Errorf("%s: the last message is %+v, want %+v", name, got, c.want)
		}
	}
}

func TestIsReplacedBy(t *testing.T) {
	for _, c := range []struct {
		acknowledged, found string
		want                bool
	}{{"e1", "e1", false}, {"e1", "e2", true}, {"e1", "", true}, {"", "e2", false}} {
		if got := (lastMessage{id: c.acknowledged}).isReplacedBy(c.found); got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}

// fillStream returns a stream with the messages e1 to e5, and the relay's client for it.
func fillStream(t *testing.T) (jetstream.Stream, *sink.Client) {
	url := testenv.NATS(t, testenv.NATSOptions{}).URL()
	conn, err := nats.Connect(url)
	must(t, err)
	t.Cleanup(conn.Close)
	js, err := jetstream.New(conn)
	must(t, err)
	stream, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "EVENTS", Subjects: []string{"events"}})
	must(t, err)
	for n := 1; n <= 5; n++ {
		_, err := js.Publish(t.Context(), "events", nil, jetstream.WithMsgID(fmt.Sprint("e", n)))
		must(t, err)
	}
	config := sink.Config{Servers: []string{url}, InboxPrefix: "_INBOX", Stream: sink.StreamConfig{Name: "EVENTS", Subjects: "events"}}
	client, err := sink.Connect(t.Context(), config, slog.New(slog.DiscardHandler))
	must(t, err)
	t.Cleanup(client.Close)
	return stream, client
}

// If NATS loses its last messages and others take their sequences, the stream's end looks as before.
func TestReplacedLastMessageEndsTheSession(t *testing.T) {
	t.Parallel()
	_, client := fillStream(t)
	for id, want := range map[string]error{"e5": nil, "lost": window.ErrForgotten} {
		a := New(Config{Client: client, Checkpoint: record.Checkpoint{Sequence: 4, MessageID: "e4"}})
		a.NoteStored(window.Stored{Sequence: 5, Event: &event.Event{ID: []byte(id)}})
		inspect := a.newEndInspection(5, time.Now().Add(time.Hour))
		if err := inspect(t.Context()); !errors.Is(err, want) {
			t.Errorf("if %s was acknowledged last, the inspection returns %v, want %v", id, err, want)
		}
	}
}

func TestFindHole(t *testing.T) {
	t.Parallel()
	stream, client := fillStream(t)
	for _, sequence := range []uint64{4, 5} {
		must(t, stream.DeleteMsg(t.Context(), sequence))
	}
	for last, want := range map[lastMessage]provenance.Hole{
		{}:                             {},
		{sequence: 3, id: "e3"}:        {},
		{sequence: 5, id: "e5"}:        {First: 4, Last: 5},
		{sequence: 4}:                  {First: 4, Last: 4},
		{sequence: 5, isForeign: true}: {},
	} {
		if got, err := New(Config{Client: client}).findHole(t.Context(), last); got != want || err != nil {
			t.Errorf("%+v: the hole is %+v (%v), want %+v", last, got, err, want)
		}
	}
}

func TestCanProveHole(t *testing.T) {
	lacksOne := jetstream.StreamState{FirstSeq: 1, LastSeq: 10, Msgs: 9}
	for name, c := range map[string]struct {
		info     jetstream.StreamInfo
		sequence uint64
		want     bool
	}{
		"a message is missing":             {jetstream.StreamInfo{State: lacksOne}, 5, true},
		"none is missing":                  {jetstream.StreamInfo{State: jetstream.StreamState{FirstSeq: 1, LastSeq: 10, Msgs: 10}}, 5, false},
		"a newer one may have replaced it": {jetstream.StreamInfo{State: lacksOne, Config: jetstream.StreamConfig{MaxMsgsPerSubject: 1}}, 9, false},
		"there is no newer one":            {jetstream.StreamInfo{State: lacksOne, Config: jetstream.StreamConfig{MaxMsgsPerSubject: 1}}, 10, true},
	} {
		if got := canProveHole(c.info, c.sequence); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
