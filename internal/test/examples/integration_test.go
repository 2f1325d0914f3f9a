package examples

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// The parallel tests of examples/integration pass, and leave no slot, database or stream.
func TestIntegrationExample(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	s := setupOn(t, testenv.OwnPostgres(t, nil).URL("postgres"))
	programs := t.TempDir()
	s.must(os.Symlink(testenv.RelayBinary(t), filepath.Join(programs, "outbox-relay")))
	cmd := exec.CommandContext(t.Context(), "go", "test", "-count=1", "-vet=off", "-parallel=3", "./integration")
	cmd.Dir = folder
	cmd.Env = append(os.Environ(), "GOWORK=off", "PATH="+programs+":"+os.Getenv("PATH"),
		"DATABASE_URL="+s.url, "OUTBOX_NATS_URL="+s.nats.URL(), "OUTBOX_HTTP_ADDR=127.0.0.1:0")
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	readSources(t)
	s.require(0, `select count(*) from pg_replication_slots`)
	s.require(0, `select count(*) from pg_database where datname like 'test%'`)
	for name := range s.js.StreamNames(t.Context()).Name() {
		t.Errorf("stream %s is left", name)
	}
}
