package migrations

import "outbox-relay/internal/postgres"

// What the tests look at inside. They are outside the package, since testenv, which
// they use, imports it.
const (
	LockKey       = lockKey
	SchemaVersion = schemaVersion
)

var MessageColumns = messageColumns

func (t Target) Qualified() string { return postgres.Quote(t.Schema, t.Table) }
