package drills

import (
	"maps"
	"strings"

	"outbox-relay/internal/test/testenv"
)

// revokeTable gives the relay a role of its own, which can't read the last table. A restore can lose grants in that way.
func (d *drill) revokeTable() {
	d.exec(`create role relay login replication`)
	d.require("migrate", "--grant-relay", "relay")
	d.exec(`revoke select on tenant.events from relay`)
	d.hasOwnRole = true
	d.isTableRevoked = true
}

// grantTable undoes that, if necessary.
func (d *drill) grantTable() {
	if !d.isTableRevoked {
		return
	}
	d.require("migrate", "--grant-relay", "relay")
	d.isTableRevoked = false
	testenv.Eventually(d, "a running relay to begin a session with the table", func() bool {
		return !d.relay.Running() || !strings.Contains(d.readStatus(), "can't be used")
	})
}

// grantTableIfNeeded reports whether a command has failed for lack of that grant, and then gives it. Only the marking of rows may fail
// for that: limits.md#a-failover-or-restore-undoes-transactions.
func (d *drill) grantTableIfNeeded(output string) bool {
	lines := strings.Split(strings.TrimSpace(output), "\n")
	last := lines[len(lines)-1]
	if !d.isTableRevoked || !strings.Contains(last, "permission denied") {
		return false
	}
	if !strings.Contains(last, "find out which pending rows are in the stream") {
		d.Errorf("a query that only diagnoses has failed the command: %s", last)
	}
	d.grantTable()
	return true
}

// chooseRole returns the variables for a command.
func (d *drill) chooseRole(command string) map[string]string {
	if !d.hasOwnRole || command != "run" && command != "adopt" {
		return d.env
	}
	env := maps.Clone(d.env)
	env["OUTBOX_POSTGRES_URL"] = strings.Replace(env["OUTBOX_POSTGRES_URL"], "postgres@", "relay@", 1)
	return env
}
