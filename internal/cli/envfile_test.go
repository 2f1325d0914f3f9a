package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// printMigrationsWith runs a command that needs no server, with an env file for each content.
func printMigrationsWith(t *testing.T, contents ...string) (code int, log string) {
	args := []string{"migrate", "--print"}
	for _, content := range contents {
		path := filepath.Join(t.TempDir(), "outbox.env")
		must(t, os.WriteFile(path, []byte(content), 0o600))
		args = append(args, "--env-file", path)
	}
	var stdout, stderr strings.Builder
	code = runCommandLine(Build{}, args, streams{strings.NewReader(""), &stdout, &stderr})
	return code, stderr.String()
}

func TestEmptyEnvFileIsReported(t *testing.T) {
	t.Setenv("OUTBOX_SLOT", "exported")
	for content, isEmpty := range map[string]bool{"": true, "\ufeff\r\n": true, "# none\n": true, "OUTBOX_SLOT=overridden": false} {
		code, log := printMigrationsWith(t, content)
		if code != 0 || strings.Contains(log, "outbox.env") != isEmpty {
			t.Errorf("%q gives exit code %d, and the log %q", content, code, log)
		}
	}
}

func TestSecretOverridesItsOtherForm(t *testing.T) {
	const value, file = "OUTBOX_NATS_TOKEN", "OUTBOX_NATS_TOKEN_FILE"
	path := filepath.Join(t.TempDir(), "token")
	must(t, os.WriteFile(path, []byte("hush"), 0o600))
	setsValue := value + "=hush\n"
	setsFile := file + "=" + path + "\n"
	for name, c := range map[string]struct {
		exported string
		files    []string
		winner   string
		code     int
	}{
		"exported value":    {exported: value, files: []string{setsFile}, winner: value},
		"exported file":     {exported: file, files: []string{setsValue}, winner: file},
		"later value":       {files: []string{setsFile, setsValue}, winner: value},
		"later file":        {files: []string{setsValue, setsFile}, winner: file},
		"later empty value": {files: []string{setsFile, value + "="}, winner: file},
		"both in one file":  {files: []string{setsValue + setsFile}, code: exitUsage},
	} {
		t.Run(name, func(t *testing.T) {
			t.Setenv(value, "")
			t.Setenv(file, "")
			if c.exported != "" {
				t.Setenv(c.exported, path)
			}
			code, log := printMigrationsWith(t, c.files...)
			if code != c.code || code == 0 && os.Getenv(c.winner) == "" {
				t.Errorf("exit code %d, want %d with %s set: %s", code, c.code, c.winner, log)
			}
		})
	}
}
