package examples

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// consumerFaults happen to all examples at once. Each example must then print one of the words.
var consumerFaults = []struct {
	name  string
	cause func(*shop)
	words string
	// survivors matches the examples that keep running. The others must exit with an error.
	survivors string
}{
	{"consumers deleted", (*shop).deleteAllConsumers, "deleted|not found", "transactions"},
	{"outage", func(s *shop) { s.nats.Stop() }, "waiting for NATS", "."},
	{"store lost", func(s *shop) {
		s.nats.Stop()
		s.must(os.RemoveAll(s.nats.StoreDir()))
		s.nats.Restart()
	}, "not found", "none"},
	{"credentials refused", func(s *shop) {
		s.nats.RestartWith(func(o *server.Options) {
			o.NoAuthUser = ""
			o.Users = []*server.User{{Username: "other", Password: "secret"}}
		})
	}, "authorization", "none"},
}

func TestNoExampleHangsSilently(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	email := (&shop{TB: t}).node("node", "email")
	library := (&shop{TB: t}).node("pg-transactional-outbox", "shop")
	examples := map[string][]string{
		"consumer":                {build(t, "consumer")},
		"orders":                  {build(t, "orders"), "inventory"},
		"transactions":            {build(t, "transactions")},
		"watermill":               {build(t, "watermill"), "consume"},
		"node":                    {email.Path, email.Args[1]},
		"pg-transactional-outbox": {library.Path, library.Args[1], "consume"},
	}
	for _, fault := range consumerFaults {
		t.Run(fault.name, func(t *testing.T) {
			t.Parallel()
			s := setup(t)
			running := s.startExamples(examples)
			fault.cause(s)
			for name, p := range running {
				testenv.Eventually(t, name+" to say "+fault.words, func() bool { return regexp.MustCompile("(?i)" + fault.words).MatchString(p.Logs()) })
				survives := regexp.MustCompile(fault.survivors).MatchString(name)
				if !survives && p.Wait(patience) == 0 {
					t.Errorf("%s has the exit code 0", name)
				}
			}
			if fault.name == "outage" {
				s.nats.Restart()
				s.requireHandledByAll(running, "B0")
			}
		})
	}
}

// startExamples returns once each example consumes. examples/consumer gets a consumer that an operator has created.
func (s *shop) startExamples(examples map[string][]string) map[string]*testenv.Process {
	stream, err := s.js.CreateStream(s.Context(), jetstream.StreamConfig{Name: "SHOP"})
	s.must(err)
	_, err = stream.CreateConsumer(s.Context(), jetstream.ConsumerConfig{Durable: "shipping"})
	s.must(err)
	s.createConsumerAt("printer", 1)
	running := map[string]*testenv.Process{}
	for name, command := range examples {
		running[name] = s.startProgram(command, nil)
	}
	running["watermill"].WaitLog("consuming")
	running["pg-transactional-outbox"].WaitLog("consuming")
	s.requireHandledByAll(running, "A0")
	return running
}

// requireHandledByAll publishes an event, and waits until each example that reads the stream EVENTS has logged it.
func (s *shop) requireHandledByAll(running map[string]*testenv.Process, commit string) {
	testenv.Eventually(s, "the connection", s.js.Conn().IsConnected)
	id := "1/0/" + commit
	s.send(nats.Header{"ce-id": {id}, "Outbox-Position": {id + "/1"}, "Outbox-Last": {"true"}}, order)
	for name := range strings.FieldsSeq("consumer orders transactions node") {
		running[name].WaitLog(id)
	}
	for name := range strings.FieldsSeq("printer inventory email") {
		s.awaitIdle(name)
	}
}

func (s *shop) deleteAllConsumers() {
	for streamName := range s.js.StreamNames(s.Context()).Name() {
		stream, err := s.js.Stream(s.Context(), streamName)
		s.must(err)
		for name := range stream.ConsumerNames(s.Context()).Name() {
			s.must(stream.DeleteConsumer(s.Context(), name))
		}
	}
}
