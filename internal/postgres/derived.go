package postgres

import (
	"crypto/sha256"
	"fmt"
	"strings"
)

// MaxName is Postgres's limit for a name, in bytes. Postgres cuts a longer one.
const MaxName = 63

// DerivedName returns the name of an object that is named after a table. If the whole is too long, the
// table's name is cut and followed by its hash, which keeps similar tables apart.
func DerivedName(prefix, table, suffix string) string {
	room := MaxName - len(prefix) - len(suffix)
	if len(table) > room {
		hash := fmt.Sprintf("_%.4x", sha256.Sum256([]byte(table)))
		table = strings.ToValidUTF8(table[:room-len(hash)], "") + hash
	}
	return prefix + table + suffix
}

// FunctionName returns the name of a function of which each outbox in a schema has its own. The table
// events has the plain name.
func FunctionName(function, table string) string {
	if table == "events" {
		return function
	}
	return DerivedName(function+"_", table, "")
}

// TriggerName returns the name of the built-in outbox's trigger, which is also that of its function.
func TriggerName(table string) string { return DerivedName("on_", table, "_create") }

// VersionTable returns the name of the table that lists the migrations of a managed outbox.
func VersionTable(table string) string { return DerivedName("", table, "_migrations") }
