package sink

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/sink/streamview"
)

// The remedy offers a change or a purge exactly if the server accepts it.
func TestAdviceOffersOnlyWhatNATSAllows(t *testing.T) {
	t.Parallel()
	js := admin(t, testenv.NATS(t, testenv.NATSOptions{}))
	for name, config := range map[string]jetstream.StreamConfig{
		"sources":   {Sources: []*jetstream.StreamSource{{Name: "OTHER"}}},
		"markers":   {AllowMsgTTL: true, SubjectDeleteMarkerTTL: time.Minute},
		"counters":  {AllowMsgCounter: true},
		"schedules": {AllowMsgSchedules: true},
		"interest":  {Retention: jetstream.InterestPolicy},
		"memory":    {Storage: jetstream.MemoryStorage},
		"both":      {Retention: jetstream.InterestPolicy, Storage: jetstream.MemoryStorage},
		"subject":   {Discard: jetstream.DiscardNew, DiscardNewPerSubject: true, MaxMsgsPerSubject: 1},
		"silent":    {NoAck: true, DenyPurge: true},
		"async":     {PersistMode: jetstream.AsyncPersistMode},
	} {
		config.Name = name
		stream, err := js.CreateStream(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		advice := streamFaults(config, StreamConfig{}).Kind.Error()
		_, err = js.UpdateStream(t.Context(), jetstream.StreamConfig{Name: name, AllowMsgTTL: config.AllowMsgTTL, DenyPurge: config.DenyPurge})
		if strings.Contains(advice, "change it") != (err == nil) {
			t.Errorf("the advice is %q, and the change returns %v", advice, err)
		}
		advice = streamview.LimitsOf(config).AdviseFreeing()
		if err := stream.Purge(t.Context()); err != nil && strings.Contains(advice, "nats stream purge") {
			t.Errorf("the advice is %q, and the purge returns %v", advice, err)
		}
	}
}
