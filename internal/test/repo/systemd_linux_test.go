package repo

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"outbox-relay/internal/config"
	"outbox-relay/internal/test/testenv"
)

// unit is the systemd unit with a program that is there, and systemd-analyze.
func unit(t *testing.T) (path, analyze string) {
	t.Helper()
	analyze = testenv.Program(t, "systemd-analyze")
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	text := strings.ReplaceAll(readFile(t, "deploy/systemd/outbox-relay.service"), "/usr/local/bin/outbox-relay", self)
	path = filepath.Join(t.TempDir(), "outbox-relay.service")
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return path, analyze
}

// systemd itself reads the unit without a word. An unknown key or value is only a
// warning to it.
func TestSystemdUnit(t *testing.T) {
	testenv.Full(t)
	path, analyze := unit(t)
	if out, err := exec.Command(analyze, "verify", "--man=no", path).CombinedOutput(); err != nil || len(out) > 0 {
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}
}

// The test runs the first step of docs/systemd.md in a folder. systemd then loads the unit with its drop-in.
func TestSystemdGuideInstallsTheUnit(t *testing.T) {
	testenv.Full(t)
	analyze := testenv.Program(t, "systemd-analyze")
	root := t.TempDir()
	install := testenv.Commands(t, "systemd.md", "1. Install the files")[0]
	inRoot := strings.NewReplacer(" /usr/", " $ROOT/usr/", " /etc/", " $ROOT/etc/", " deploy/", " $CLONE/deploy/")
	script := `CLONE=$PWD; cd "$ROOT"; mkdir -p usr/local/bin etc/systemd/system; touch outbox-relay outbox.env` + "\n" + inRoot.Replace(install)
	shell := exec.CommandContext(t.Context(), "sh", "-e", "-c", script)
	shell.Env = append(os.Environ(), "ROOT="+root)
	if out, err := shell.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}

	verify := exec.CommandContext(t.Context(), analyze, "verify", "--man=no", "--recursive-errors=no", "--root="+root, "outbox-relay.service")
	verify.Env = append(os.Environ(), "SYSTEMD_LOG_LEVEL=debug") // prints the loaded unit
	out, _ := verify.CombinedOutput()
	for _, want := range []string{"Environment: OUTBOX_ENV_FILE=", "UnsetEnvironment: OUTBOX_POSTGRES_URL_FILE"} {
		if !strings.Contains(string(out), want) {
			t.Errorf("the loaded unit lacks %q:\n%s", want, out)
		}
	}
	dropIn := readFile(t, filepath.Join(root, "etc/systemd/system/outbox-relay.service.d/env-file.conf"))
	settings := regexp.MustCompile(`(?m)^LoadCredential=\S+:(\S+)$`).FindStringSubmatch(dropIn)[1]
	if _, err := os.Stat(filepath.Join(root, settings)); err != nil {
		t.Errorf("the guide doesn't install the file that the drop-in loads: %v", err)
	}
}

// What the service could do besides its work stays little: 1.2 of 10 by systemd 252,
// where 9.6 is a unit without any restriction.
func TestSystemdUnitIsHardened(t *testing.T) {
	testenv.Full(t)
	path, analyze := unit(t)
	if out, err := exec.Command(analyze, "security", "--offline=true", "--no-pager", "--threshold=15", path).CombinedOutput(); err != nil {
		t.Errorf("systemd-analyze security: %v\n%s", err, out)
	}
}

// The unit's own variables are known to the relay, and its secrets are files.
func TestSystemdUnitConfiguresTheRelay(t *testing.T) {
	text := readFile(t, "deploy/systemd/outbox-relay.service")
	credentials := t.TempDir()
	for _, line := range regexp.MustCompile(`(?m)^LoadCredential=(\w+):/etc/outbox-relay/\w+$`).FindAllStringSubmatch(text, -1) {
		if err := os.WriteFile(filepath.Join(credentials, line[1]), []byte("postgres://relay:secret@db/app"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for _, line := range regexp.MustCompile(`(?m)^Environment=(OUTBOX_\w+)=(.*)$`).FindAllStringSubmatch(text, -1) {
		t.Setenv(line[1], strings.ReplaceAll(line[2], "%d", credentials))
	}
	cfg, err := config.Load(false)
	if err != nil {
		t.Fatal(err)
	}
	if url, err := cfg.Relay.Postgres(); err != nil || url != "postgres://relay:secret@db/app" {
		t.Errorf("the relay takes %q for its database: %v", url, err)
	}
}
