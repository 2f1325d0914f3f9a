package invocation

import "testing"

func TestAddEnvFiles(t *testing.T) {
	Remember([]string{"a.env", "my $1 %s.env"}, []string{"park", "run"})
	const full = "outbox-relay --env-file a.env --env-file 'my $1 %s.env'"
	for advice, want := range map[string]string{
		"outbox-relay run":                              full + " run",
		"To continue:\n  outbox-relay run":              "To continue:\n  " + full + " run",
		"`outbox-relay park -- -1`, `outbox-relay run`": "`" + full + " park -- -1`, `" + full + " run`",
		"`outbox-relay park 'outbox-relay run'`":        "`" + full + " park 'outbox-relay run'`",
		"see `outbox-relay help`":                       "see `outbox-relay help`",
		"outbox-relay runs":                             "outbox-relay runs",
		full + " run":                                   full + " run",
	} {
		if got := AddEnvFiles(advice); got != want {
			t.Errorf("%q becomes %q", advice, got)
		}
	}
}
