package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

func TestEveryCommandReadsAnEnvFile(t *testing.T) {
	testenv.OneVersion(t)
	t.Parallel()
	b := setup(t)
	path, content := filepath.Join(t.TempDir(), "outbox.env"), `OUTBOX_STREAM='"EVENTS"'`+"\n"
	for name, value := range b.with("NATS_USER=", "NATS_PASSWORD=") {
		content += name + "=" + value + "\n"
	}
	b.must(os.WriteFile(path, []byte(content), 0o600))
	r := testenv.StartRelay(t, nil, "--env-file", path)
	r.WaitLog("msg=streaming")
	requireWords(t, r.Logs(), "includes its quotes", "variable=OUTBOX_STREAM")
	for _, args := range [][]string{{"wait", "--env-file", path}, {"--env-file=" + path, "status", "--json"}, {"version", "--env-file", path}} {
		requireEnd(t, testenv.StartRelay(t, nil, args...), 0)
	}

	b.must(os.WriteFile(path, []byte("\nOUTBOX_NATS_TOKEN='canary\n"), 0o600))
	refused := testenv.StartRelay(t, nil, "doctor", "--env-file", path)
	if requireEnd(t, refused, 2, "line 2"); strings.Contains(refused.Logs(), "canary") {
		t.Error("the error shows a secret")
	}
}
