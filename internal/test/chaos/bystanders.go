package chaos

import (
	"fmt"
	"maps"
	"net/http"
	"sync"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/test/testenv"
)

// bystanders share the servers with the relay: the application's schema tool, and a plain subscriber of the events'
// subjects. The relay and its commands must not deadlock the first, and must send only events to the second.
type bystanders struct {
	*season
	tool *schemaTool
	// turns counts the commands that were started next to a migration.
	turns int

	mu     sync.Mutex
	heard  int      // messages that the subscriber got
	strays []string // the subjects of those that were no events
}

// harmlessCommands change nothing that the checker judges. No row has their ids.
var harmlessCommands = [][]string{
	{"doctor"},
	{"retry", "0"},
	{"status"},
	{"park", "0", "a test"},
	{"show", "--aggregate-id", "0"},
	{"replay", "--all", "--dry-run"},
	{"verify"},
}

// newBystanders prepares the schema tool for these outboxes.
func newBystanders(s *season, outboxes []string) *bystanders {
	return &bystanders{season: s, tool: newSchemaTool(s, outboxes)}
}

// accompany lets a fault strike, and then runs a migration and a command while the relay recovers.
// The subscriber is there for every second fault only: with it, NATS never answers "no responders".
func (b *bystanders) accompany(strike func()) {
	b.Helper()
	if b.turns%2 == 0 {
		defer b.subscribe()()
	}
	strike()
	b.migrateDuringCommand()
}

func (b *bystanders) migrateDuringCommand() {
	b.Helper()
	args := harmlessCommands[b.turns%len(harmlessCommands)]
	b.turns++
	var command *testenv.Process
	b.tool.migrateNext(func() {
		command = testenv.StartProgram(b.T, b.relay.program, b.seats[0].env, args...)
	})
	command.Wait(recovery) // it may fail, since a server may not have recovered yet
}

// judge starts a spare, runs the migrations and commands that have had no turn, and returns the harm of the whole season.
func (b *bystanders) judge() findings {
	b.Helper()
	defer b.subscribe()()
	stopSpare := b.startSpare()
	for b.turns < max(len(b.tool.migrations), len(harmlessCommands)) {
		b.migrateDuringCommand()
	}
	testenv.StartProgram(b.T, b.relay.program, b.seats[0].env, "doctor").Wait(recovery)
	stopSpare()
	before := b.countHeard()
	b.await("the subscriber to get an event", func() bool { return b.countHeard() > before })
	b.tool.awaitOutcomes()

	b.mu.Lock()
	defer b.mu.Unlock()
	found := b.tool.found
	for _, subject := range b.strays {
		found.add(stray, "a subscriber got a message on %s that is no event", subject)
	}
	b.Logf("%d migrations; the subscriber got %d messages", b.turns, b.heard)
	return found
}

func (b *bystanders) subscribe() (unsubscribe func()) {
	b.Helper()
	subscription, err := b.nats.nc.Subscribe("events.>", func(m *nats.Msg) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.heard++
		if m.Header.Get("ce-id") == "" {
			b.strays = append(b.strays, m.Subject)
		}
	})
	b.must(err)
	return func() { b.must(subscription.Unsubscribe()) }
}

func (b *bystanders) countHeard() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.heard
}

// startSpare starts another relay for the first seat's slot, and waits until it has checked that it could take over.
func (b *bystanders) startSpare() (stop func()) {
	b.Helper()
	first := b.seats[0]
	spare := &seat{season: b.season, env: maps.Clone(first.env)}
	address := fmt.Sprint("127.0.0.1:", testenv.FreePort(b))
	spare.env["OUTBOX_HTTP_ADDR"] = address
	spare.start()
	b.await("the spare to be ready", func() bool {
		answer, err := http.Get("http://" + address + "/readyz")
		if err != nil {
			return false
		}
		defer answer.Body.Close()
		return answer.StatusCode == http.StatusOK
	})
	return func() {
		spare.terminate()
		first.ended = append(first.ended, spare.relay)
	}
}
