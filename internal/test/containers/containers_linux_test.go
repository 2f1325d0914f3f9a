package containers

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/base/version"
	"outbox-relay/internal/test/testenv"
)

const up = "docker compose up --wait"

// faults are what strikes the containers while an application inserts events.
var faults = []fault{
	// Two relays: the other one takes over.
	{name: "relays paused", steps: []string{
		"docker pause outbox-relay-relay-1",
		"docker unpause outbox-relay-relay-1 && docker pause outbox-relay-relay-2",
		"docker unpause outbox-relay-relay-2",
	}},
	{name: "relays cut off", steps: []string{
		"docker network disconnect outbox-relay_default outbox-relay-relay-1",
		"docker network connect outbox-relay_default outbox-relay-relay-1 && docker network disconnect outbox-relay_default outbox-relay-relay-2",
		"docker network connect outbox-relay_default outbox-relay-relay-2",
	}},
	// One relay.
	{name: "down and up", steps: []string{"docker compose down && " + up}},
	{name: "relay killed", steps: []string{"docker compose kill relay && " + up}},
	{name: "relay stopped", steps: []string{"docker compose stop relay && " + up}},
	{name: "relay restarted", steps: []string{"docker compose restart relay && " + up}},
	{name: "NATS killed", steps: []string{"docker compose kill nats && " + up}},
	{name: "NATS stopped", steps: []string{"docker compose stop nats && " + up}},
	{name: "NATS restarted", steps: []string{"docker compose restart nats && " + up}},
	{name: "Postgres killed", steps: []string{"docker compose kill postgres && " + up}},
	{name: "Postgres stopped", steps: []string{"docker compose stop postgres && " + up}},
	{name: "Postgres restarted", steps: []string{"docker compose restart postgres && " + up}},
	{name: "little memory, any user", rows: 20_000, steps: []string{
		`echo 'services: { relay: { user: "1000650000:0", mem_limit: 64m } }' | docker compose --file docker-compose.yml --file - up --wait`,
	}},
}

// fault strikes in steps. Between them, and after the last, events are published.
type fault struct {
	name  string
	rows  int // that a transaction inserts; 0: 10
	steps []string
}

// TestContainers runs the commands of docs/docker.md, word for word, and then injects faults.
func TestContainers(t *testing.T) {
	testenv.Full(t)
	if os.Getenv(variable) == "" {
		inNamespaces(t)
		return
	}
	awaitEngine(t)
	build := testenv.Commands(t, "docker.md", "Build the image")[0]
	steps := testenv.Commands(t, "docker.md", "Try it with Compose") // start the servers, insert an event, add a spare
	run(t, build)
	const image = "outbox-relay:" + version.Number
	wantVersion := version.Development(strings.TrimSpace(run(t, "git rev-parse HEAD")))
	if got := run(t, "docker run --rm "+image+" version"); !strings.HasPrefix(got, "outbox-relay "+wantVersion+"\n") {
		t.Errorf("the image's version is %s, want %s", got, wantVersion)
	}
	layers := "docker inspect --format '{{.RootFS.Layers}}' " + image
	first := run(t, layers)
	// An empty TARGETOS means the same system. It repeats the steps that write the image's files, and unlike --no-cache
	// it keeps the compiled packages.
	run(t, strings.Replace(build, "docker build", "docker build --build-arg TARGETOS=", 1))
	if again := run(t, layers); again != first {
		t.Errorf("the same commit gives an image of %s, and then of %s", first, again)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(run(t, "docker compose logs --tail 50"))
		}
		run(t, "docker compose --profile dev down --volumes")
	})
	if seen := run(t, steps[0]); strings.Contains(seen, "Pulling") {
		t.Errorf("an image is asked of a registry:\n%s", seen)
	}
	if seen := run(t, "sed '/events.order.placed {}/q' <(exec 2>&1\n"+steps[1]+")"); !strings.Contains(seen, "events.order.placed {}") {
		t.Fatalf("no event is read:\n%s", seen)
	}
	runAsInProduction(t)
	run(t, steps[2])
	s := connect(t)
	for _, fault := range faults {
		t.Run(fault.name, func(t *testing.T) { s.strike(t, fault) })
	}
	if volumes := strings.Fields(run(t, "docker volume ls --quiet")); len(volumes) != 2 {
		t.Errorf("%d volumes are left, want those of Postgres and NATS: %v", len(volumes), volumes)
	}

	run(t, "docker compose down --volumes && docker compose up --wait dev")
	awaitDevLine(t, "ready")
	run(t, `docker compose exec -T postgres psql --username=app --command="INSERT INTO events (aggregate_type, event_type, payload) VALUES ('order', 'placed', '{}')"`)
	awaitDevLine(t, "events.order.placed  {}")
}

// runAsInProduction replaces Compose's relay with a plain container on the same network, and removes that again.
func runAsInProduction(t *testing.T) {
	settings := filepath.Join(t.TempDir(), "outbox.env")
	variables := "# a comment\nOUTBOX_POSTGRES_URL=postgres://relay:relay@postgres/app\nOUTBOX_NATS_URL=nats://nats:4222\n"
	if err := os.WriteFile(settings, []byte(variables), 0o600); err != nil {
		t.Fatal(err)
	}
	run(t, "docker compose stop relay")
	defer run(t, "docker stop outbox-relay && docker rm --volumes outbox-relay")
	commands := testenv.Commands(t, "docker.md", "Run it in production")[0]
	seen := run(t, strings.Replace(commands, "outbox.env", settings+" --network outbox-relay_default", 1))
	if !strings.Contains(seen, "Nothing is wrong.") {
		t.Errorf("status says:\n%s", seen)
	}
}

func awaitDevLine(t *testing.T, text string) {
	t.Helper()
	testenv.Eventually(t, "dev to print "+text, func() bool { return strings.Contains(run(t, "docker compose logs dev"), text) })
}
