package cli

import (
	"bytes"
	"strings"
	"testing"
)

// A command line that is wrong is answered in one line, and a command explains itself.
func TestCommandLine(t *testing.T) {
	for line, want := range map[string]struct {
		code     int
		out, err string
	}{
		"stauts":               {2, "", "unknown command \"stauts\" (did you mean status?): see `outbox-relay help`\n"},
		"publish":              {2, "", "unknown command \"publish\": see `outbox-relay help`\n"},
		"retry":                {2, "", "pass either ids or --all: see `outbox-relay retry --help`\n"},
		"retry --help":         {0, "  outbox-relay retry --all", ""},
		"migrate -h":           {0, "--grant-relay ROLE", ""},
		"park --help":          {0, "--gone", ""},
		"run --help":           {0, "outbox-relay [run]", ""},
		"migrate --print":      {0, "create publication", ""}, // without a database, or its URL
		"completion --help":    {0, "bash, zsh or fish", ""},
		"completion tcsh":      {2, "", "pass bash, zsh or fish: source <(outbox-relay completion bash)\n"},
		"help drop":            {0, "remove a relay for good", ""},
		"help drp":             {2, "", "unknown command \"drp\" (did you mean drop?): see `outbox-relay help`\n"},
		"replay --help --json": {0, "--aggregate-type T", ""},
	} {
		var out, err bytes.Buffer
		code := run(strings.Fields(line), strings.NewReader(""), &out, &err)
		if code != want.code || !strings.Contains(out.String(), want.out) || !strings.HasSuffix(err.String(), want.err) || strings.Count(err.String(), "\n") > 1 {
			t.Errorf("%s ends with %d:\n%s%s", line, code, out.String(), err.String())
		}
		if strings.Contains(out.String(), "healthcheck") {
			t.Errorf("%s shows other commands:\n%s", line, out.String())
		}
	}
}
