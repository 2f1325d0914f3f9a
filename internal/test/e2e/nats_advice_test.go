package e2e

import (
	"cmp"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

func TestUnloadedStreamSendsToTheServersLogFirst(t *testing.T) {
	testenv.Full(t)
	runInBothModes(t, func(t *testing.T, mode string) {
		useKey := func(key string) func(*server.Options) { return func(o *server.Options) { o.JetStreamKey = key } }
		b := setupFreshOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: useKey("right")})
		b.env["OUTBOX_STREAM_MODE"] = mode
		b.declareStream(jetstream.StreamConfig{Subjects: []string{"events.>"}})
		r := b.streaming()
		b.requireStatus("published", b.insert(3))
		requireLeaves(t, r)
		b.awaitFreeSlot()
		b.nats.RestartWith(useKey("wrong"))
		b.insert(1)
		for _, command := range []string{"status", "doctor", "adopt --stream-lost --dry-run"} {
			run := b.startCommand(strings.Fields(command)...)
			run.Wait(time.Minute)
			said := strings.Join(strings.Fields(run.Logs()), " ")
			before, _, warns := strings.Cut(said, "read the NATS server's log, and copy its store")
			if !warns || regexp.MustCompile("adopt --stream-lost|create (the )?stream|(restore|declares) the stream").MatchString(before) {
				t.Errorf("%s says: %s", command, said)
			}
		}
		b.nats.RestartWith(useKey("right"))
		b.requireCount(3, 3)
	})
}

func TestCounterStreamIsNotTakenForAFullOne(t *testing.T) {
	testenv.CI(t)
	b := setupAny(t, jetstream.StreamConfig{AllowMsgCounter: true})
	r := b.streaming()
	b.insert(1)
	r.WaitLog("refuses the message")
	for _, said := range []string{r.Logs(), b.runToEnd(0, "status", "--json")} {
		if !strings.Contains(said, "stream of counters") || strings.Contains(said, "if the stream is full") {
			t.Errorf("the advice is: %s", said)
		}
	}
}

// Each command that doctor prints for a stream ends its finding, and keeps the stream's messages.
func TestStreamRemediesWorkOnRealServers(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const ours = "events of a Postgres outbox, published by outbox-relay"
	cases := []struct {
		finding, variables string
		stream             jetstream.StreamConfig
	}{
		{finding: "do not cover", stream: jetstream.StreamConfig{Description: ours, Subjects: []string{"events.order.*"}}},
		{finding: "do not cover", stream: jetstream.StreamConfig{Description: ours, Subjects: []string{"events.order.>"}}},
		{finding: "has interest retention", stream: jetstream.StreamConfig{Retention: jetstream.InterestPolicy}},
		{finding: "has no_ack", stream: jetstream.StreamConfig{NoAck: true}},
		{finding: "has no_ack", variables: "STREAM_MODE=any", stream: jetstream.StreamConfig{NoAck: true}},
		{finding: "less than the server's", stream: jetstream.StreamConfig{MaxMsgSize: 1000}},
		{finding: "is full", stream: jetstream.StreamConfig{MaxMsgs: 1, Discard: jetstream.DiscardNew}},
		{finding: "no age limit instead", variables: "STREAM_MAX_AGE=110s STREAM_DUPLICATE_WINDOW=10s"},
		{finding: "no size limit instead", variables: "STREAM_MAX_BYTES=10MiB"},
		{finding: "of 3 replicas", variables: "STREAM_REPLICAS=3"},
		{finding: "a power cut at the NATS server"},
	}
	for _, version := range testenv.NATSVersions() {
		t.Run(cmp.Or(version, "newest"), func(t *testing.T) {
			b := setupFresh(t)
			b.dialProcess(testenv.NATSProcesses(t, testenv.NATSBinary(t, version), 3)[0])
			b.insert(1)
			for _, c := range cases {
				b.createStreamWithMessage(c.stream)
				variables := strings.Fields(c.variables)
				command := b.findStreamCommand(c.finding, "edit", variables...)
				if command == "" {
					t.Fatalf("doctor has no command for %q", c.finding)
				}
				testenv.Shell(t, b.env["OUTBOX_NATS_URL"], strings.Replace(command, "edit EVENTS", "edit EVENTS"+forceUnlessSet(command), 1))
				testenv.Eventually(t, "the end of the finding "+c.finding, func() bool { return b.findStreamCommand(c.finding, "edit", variables...) == "" })
				b.awaitOneMessage()
				b.must(b.js.DeleteStream(t.Context(), "EVENTS"))
			}
		})
	}
}

// forceUnlessSet returns the flag that answers the question of `nats stream edit`.
func forceUnlessSet(command string) string {
	if strings.Contains(command, "--force") {
		return ""
	}
	return " --force"
}

func (b *bundle) createStreamWithMessage(config jetstream.StreamConfig) {
	b.Helper()
	config.Name = "EVENTS"
	if config.Subjects == nil {
		config.Subjects = []string{"events.*.*"}
	}
	testenv.Eventually(b, "JetStream to create the stream", func() bool {
		_, err := b.js.CreateStream(b.Context(), config)
		return err == nil
	})
	b.declareWorker("EVENTS", "")
	b.must(b.js.Conn().Publish("events.order.created", nil))
	b.awaitOneMessage()
}

func (b *bundle) awaitOneMessage() {
	b.Helper()
	testenv.Eventually(b, "one message in the stream", func() bool { return b.stream().CachedInfo().State.Msgs == 1 })
}

// findStreamCommand returns the `nats stream` command with this verb that doctor has for a finding, or "".
func (b *bundle) findStreamCommand(finding, verb string, variables ...string) string {
	b.Helper()
	for _, check := range b.diagnose(variables...).Checks {
		inText := regexp.MustCompile("`(nats stream " + verb + " .*?)`").FindStringSubmatch(check.Remedy)
		switch {
		case !strings.Contains(check.Found, finding):
		case inText != nil:
			return inText[1]
		case check.Shell != "":
			return check.Shell
		}
	}
	return ""
}

func TestSingleServerIsBackedUpBeforeItGetsReplicas(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	b := setupFresh(t)
	b.createStreamWithMessage(jetstream.StreamConfig{})
	for _, finding := range []string{"a power cut at the NATS server", "of 3 replicas"} {
		backup := b.findStreamCommand(finding, "backup", "STREAM_REPLICAS=3", "AFTER_PUBLISH=delete") // no refill covers deleted rows
		if backup == "" {
			t.Fatalf("doctor advises no backup for %q", finding)
		}
		testenv.Shell(t, b.nats.URL(), backup+"; nats stream rm EVENTS --force; nats stream restore DIRECTORY")
		b.awaitOneMessage()
	}
}
