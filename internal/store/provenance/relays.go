package provenance

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// Relay is one that has a checkpoint in the database.
type Relay struct {
	Slot, Stream string
	Schema       string // of its checkpoint
	Table        string // its first one, quoted for SQL; empty: its release didn't record that
}

// ListRelays looks in every schema. It is for advice, so it leaves out the checkpoints that it can't read.
func ListRelays(ctx context.Context, conn *pgx.Conn) (relays []Relay) {
	schemas, _ := postgres.Value[[]string](ctx, conn, `select array(select nspname::text
		from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = relnamespace
		where relname = $1 and relkind = 'r' and not relrowsecurity
			and pg_catalog.has_schema_privilege(n.oid, 'usage') and pg_catalog.has_table_privilege(c.oid, 'select') order by 1)`, postgres.CheckpointsTable)
	for _, schema := range schemas {
		// Anybody can have created this table. Its values are decoded here, since a cast in SQL could run that role's code.
		rows, _ := conn.Query(ctx, `select * from `+postgres.Quote(schema, postgres.CheckpointsTable), pgx.QueryExecModeSimpleProtocol)
		for rows.Next() {
			row, facts := map[string]string{}, Facts{}
			for i, field := range rows.FieldDescriptions() {
				row[field.Name] = string(rows.RawValues()[i])
			}
			relay := Relay{Slot: row["slot"], Stream: row["stream"], Schema: schema}
			_ = json.Unmarshal([]byte(row["facts"]), &facts) // earlier releases have none
			if i := slices.IndexFunc(facts.Tables, func(t Table) bool { return !t.Away }); i >= 0 {
				relay.Table = facts.Tables[i].Name
			}
			relays = append(relays, relay)
		}
	}
	return relays
}

// ErrSameSlot is the cause of a fault of CheckForgottenVariables if the other relay has the configured slot.
var ErrSameSlot = errors.New("the slot is another outbox's")

// CheckForgottenVariables returns a fault if the configuration has the default outbox, which isn't installed, while a relay has
// a checkpoint for another one.
func CheckForgottenVariables(ctx context.Context, conn *pgx.Conn, t outbox.Table) (found error) {
	if t.Schema != "public" || t.Name != "events" || t.Columns.AsIs || t.Columns.Names != nil || t.Several() {
		return nil
	}
	isAbsent, _ := postgres.Value[bool](ctx, conn, `select not exists (select from pg_catalog.pg_attribute
		where attrelid = pg_catalog.to_regclass($1) and attname = 'failed_reasons')`, t.String()) // the caller's own checks report an error
	if !isAbsent {
		return nil
	}
	for _, relay := range ListRelays(ctx, conn) {
		f := &fault.Error{
			What: fmt.Sprintf("this command has the default OUTBOX_TABLE, but the database has a relay's checkpoint for %s (slot %s)",
				cmp.Or(relay.Table, "another table"), relay.Slot),
			Remedy: "check OUTBOX_POSTGRES_URL; if you mean that relay, run it with that relay's variables, such as with --env-file; " +
				"for an additional outbox, set OUTBOX_TABLE, OUTBOX_SLOT and OUTBOX_PUBLICATION"}
		switch {
		case relay.Schema == t.Schema && cmp.Or(relay.Table, t.String()) == t.String():
		case relay.Slot == t.Slot:
			f.Cause = ErrSameSlot
			return f
		case t.Slot == "outbox_relay":
			found = f
		}
	}
	return found
}
