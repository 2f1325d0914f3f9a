package testenv

import (
	"fmt"
	"regexp"
)

// restrictedCommands are denied to the relay's role and NATS user, as the manual sets them up. Each comes with the words for
// those who may run it.
var restrictedCommands = []struct{ command, runner *regexp.Regexp }{
	{
		regexp.MustCompile(`outbox-relay (--env-file \S+ )*(migrate|retry|replay|verify --repair)|[rR]un migrate`),
		regexp.MustCompile(`(table's|database's|the) owner|as role `),
	}, {
		regexp.MustCompile(`ALTER (TABLE|FUNCTION|PUBLICATION)|CREATE INDEX|(GRANT|REVOKE) [^A]|VACUUM|DELETE FROM|\sSET |SELECT setval|_add_partitions`),
		regexp.MustCompile(`(table's|database's|the) owner|superuser`),
	}, {
		regexp.MustCompile(`ALTER (SYSTEM|ROLE)|CREATE ROLE|pg_terminate_backend\([%0-9]|COMMIT PREPARED`),
		regexp.MustCompile(`superuser`),
	}, {
		regexp.MustCompile(`\bnats (stream|consumer) [a-z]`),
		regexp.MustCompile(`NATS administrator|administrator of NATS`),
	},
}

// FindUnnamedRole checks advice that has a command which is denied to the relay's role or NATS user. It describes the fault if the
// advice doesn't say who must run that command, and otherwise returns an empty string.
func FindUnnamedRole(advice string) string {
	for _, restricted := range restrictedCommands {
		if command := restricted.command.FindString(advice); command != "" && !restricted.runner.MatchString(advice) {
			return fmt.Sprintf("advises %q, and lacks %q", command, restricted.runner)
		}
	}
	return ""
}
