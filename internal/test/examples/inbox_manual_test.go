package examples

// This file follows docs/consuming.md in projects outside the checkout.

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/machine"
)

// listManualBlocks returns the blocks of one language in a section of docs/consuming.md.
func (s *shop) listManualBlocks(heading, language string) (blocks []string) {
	s.Helper()
	_, section, _ := strings.Cut(s.readExample("../docs/consuming.md"), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, block := range regexp.MustCompile("(?ms)^```"+language+"\n(.*?)^```$").FindAllStringSubmatch(section, -1) {
		blocks = append(blocks, block[1])
	}
	return blocks
}

func (s *shop) writeFile(path, text string) {
	s.Helper()
	s.must(os.WriteFile(path, []byte(text), 0o600))
}

func (s *shop) runShell(dir, script string, env ...string) {
	s.Helper()
	sh := exec.CommandContext(s.Context(), "sh", "-e", "-c", script)
	sh.Dir = dir
	sh.Env = append(os.Environ(), env...)
	if out, err := sh.CombinedOutput(); err != nil {
		s.Fatalf("%s: %v\n%s", script, err, out)
	}
}

// requireManualsConsumerWorks starts a consumer in a database that has only its table.
func (s *shop) requireManualsConsumerWorks(command ...string) {
	s.Helper()
	s.createStream(jetstream.LimitsPolicy)
	s.exec(`create table mails (payload jsonb)`)
	for range 2 {
		s.send(nats.Header{"ce-id": {"event_1"}}, `{"order": 1}`)
	}
	p := s.startProgram(command, nil)
	s.awaitIdle("email")
	s.require(1, `select count(*) from mails where payload = '{"order": 1}'`)
	if code := p.Terminate(); code != 0 {
		s.Errorf("exit code %d", code)
	}
}

func TestInboxInstallsByTheManual(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	checkout, err := filepath.Abs(filepath.Join(inboxFolder, ".."))
	if err != nil {
		t.Fatal(err)
	}
	const inGo = "A consumer in Go"
	newGoProject := func(s *shop) string {
		project := s.TempDir()
		s.writeFile(filepath.Join(project, "main.go"), s.listManualBlocks(inGo, "go")[0])
		s.runShell(project, "go mod init shop")
		return project
	}

	t.Run("Go, from a folder", func(t *testing.T) {
		t.Parallel()
		s := setupWithoutOutbox(t)
		project := newGoProject(s)
		s.runShell(project, s.listManualBlocks(inGo, "sh")[0]+"go build", "RELAY="+checkout)
		s.requireManualsConsumerWorks(filepath.Join(project, "shop"))
	})

	t.Run("Go, from git", func(t *testing.T) {
		t.Parallel()
		s := setupWithoutOutbox(t)
		repository := t.TempDir()
		s.runShell(repository, `git -C "$RELAY" ls-files -z --cached --others --exclude-standard go.mod inbox | xargs -0 tar -C "$RELAY" -c | tar -x
			git init -q; git add .; git -c user.name=test -c user.email=test@example.com commit -qm test; git tag inbox/v1.99.0`, "RELAY="+checkout)
		// The made-up version stays out of the machine's module cache, which only serves the other modules.
		settings, err := machine.RunGo(t.Context(), "", nil, "env", "GOMODCACHE", "GOPROXY")
		s.must(err)
		modules, proxy, _ := strings.Cut(settings, "\n")
		project := newGoProject(s)
		s.runShell(project, testenv.Commands(t, "inbox.md", "Installing from a git server")[0]+"go build", "VERSION=v1.99.0",
			"GOMODCACHE="+t.TempDir(), "GOFLAGS=-modcacherw -trimpath", "GOPROXY=file://"+modules+"/cache/download,"+proxy, "GONOSUMDB=*",
			"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=url.file://"+repository+".insteadOf", "GIT_CONFIG_VALUE_0=https://git.example.com/team/outbox-relay",
			"GIT_ALLOW_PROTOCOL=file:https")
		s.requireManualsConsumerWorks(filepath.Join(project, "shop"))
	})

	t.Run("TypeScript", func(t *testing.T) {
		t.Parallel()
		const inTypeScript = "A consumer in TypeScript"
		s := setupWithoutOutbox(t)
		project := t.TempDir()
		s.writeFile(filepath.Join(project, "package.json"), `{"type": "module"}`)
		s.writeFile(filepath.Join(project, "tsconfig.json"), s.readExample("node/tsconfig.json"))
		s.writeFile(filepath.Join(project, "email.ts"), s.listManualBlocks(inTypeScript, "ts")[0])
		s.runShell(project, s.listManualBlocks(inTypeScript, "sh")[0]+"npm install --save-dev typescript @types/node; npx tsc", "RELAY="+checkout)
		s.requireManualsConsumerWorks(testenv.Program(t, "node"), filepath.Join(project, "dist", "email.js"))
	})
}
