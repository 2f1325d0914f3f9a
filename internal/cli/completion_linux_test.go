package cli

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// The shells themselves complete a command and a flag, as they do for a user at a terminal.
func TestCompletion(t *testing.T) {
	testenv.CI(t)
	for shell, start := range map[string]string{"bash": "bash --norc --noprofile -i", "zsh": "zsh -f -i", "fish": "fish --no-config -i"} {
		t.Run(shell, func(t *testing.T) {
			testenv.Program(t, shell)
			script := captureOutput(t, "completion", shell)
			file := filepath.Join(t.TempDir(), "completion")
			if err := os.WriteFile(file, []byte(script), 0o600); err != nil {
				t.Fatal(err)
			}
			if shell == "fish" { // it answers without a terminal
				for line, want := range map[string]string{"mig": "migrate", "migrate --grant-w": "--grant-writer"} {
					out, err := exec.CommandContext(t.Context(), shell, "--no-config", "-c", fmt.Sprintf("source %s; complete -C 'outbox-relay %s'", file, line)).CombinedOutput()
					if err != nil || strings.TrimSpace(string(out)) != want {
						t.Errorf("%q is completed to %s %v", line, out, err)
					}
				}
				return
			}
			cmd := exec.CommandContext(t.Context(), "script", "-qec", start, "/dev/null")
			cmd.Env = append(os.Environ(), "TERM=dumb", "HOME="+t.TempDir())
			cmd.Stdin = strings.NewReader("outbox-relay() { echo \"got: $*\"; }\nsource " + file + "\noutbox-relay mig\t--grant-w\tapp\nexit\n")
			out, err := cmd.CombinedOutput()
			if err != nil || !strings.Contains(string(out), "got: migrate --grant-writer app") {
				t.Errorf("%v\n%s", err, out)
			}
		})
	}
}

// The manual page has no fault that its formatter knows.
func TestManual(t *testing.T) {
	program := testenv.Program(t, "mandoc")
	cmd := exec.CommandContext(t.Context(), program, "-T", "lint", "-W", "error")
	cmd.Stdin = strings.NewReader(captureOutput(t, "help", "--man"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}
