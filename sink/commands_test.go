package sink

import (
	"slices"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/test/testenv"
)

func TestCommandsKeepNamesAsText(t *testing.T) {
	testenv.Full(t)
	broker := testenv.NATS(t, testenv.NATSOptions{})
	for _, name := range []string{"it's$(false);", "-x"} {
		subjects := []string{name + ".a", name + ".b"}
		testenv.Shell(t, broker.URL(), StreamConfig{Name: name, Subjects: subjects[0], Replicas: 1}.Command(Server{}))
		faults := streamFaults(jetstream.StreamConfig{Name: name, Subjects: subjects[:1], Description: ownDescription}, StreamConfig{Subjects: subjects[1]})
		testenv.Shell(t, broker.URL(), fault.Of(faults.Subjects).Shell)
		testenv.Shell(t, broker.URL(), edited(name, `.description = "edited"`))
		stream, err := admin(t, broker).Stream(t.Context(), name)
		if err != nil {
			t.Fatal(err)
		}
		if config := stream.CachedInfo().Config; !slices.Equal(config.Subjects, subjects) || config.Description != "edited" {
			t.Errorf("stream %s has the configuration %+v", name, config)
		}
	}
}
