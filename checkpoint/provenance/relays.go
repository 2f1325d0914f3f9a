package provenance

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
)

// Relay is one that has a checkpoint in the database.
type Relay struct {
	Slot, Stream string
	Schema       string // of its checkpoint
	Table        string // its first one, quoted for SQL; empty: its release didn't record that

	// tables are those of its last start. Their OIDs are 0 if the database was restored since.
	tables []Table
}

// listLastTables returns the tables of the last start. After adopt, all tables are away, and any of them may be one.
func (f *Facts) listLastTables() []Table {
	present := slices.DeleteFunc(slices.Clone(f.Tables), func(t Table) bool { return t.Away })
	if len(present) == 0 {
		return f.Tables
	}
	return present
}

// ListRelays looks in every schema. It is for advice, so it leaves out the checkpoints that it can't read.
func ListRelays(ctx context.Context, conn *pgx.Conn) (relays []Relay) {
	schemas, _ := postgres.Value[[]string](ctx, conn, `select array(select nspname::text
		from pg_catalog.pg_class c join pg_catalog.pg_namespace n on n.oid = relnamespace
		where relname = $1 and relkind = 'r' and not relrowsecurity
			and pg_catalog.has_schema_privilege(n.oid, 'usage') and pg_catalog.has_table_privilege(c.oid, 'select') order by 1)`, postgres.CheckpointsTable)
	for _, schema := range schemas {
		// Anybody can have created this table. Its values are decoded here, since a cast in SQL could run that role's code.
		rows, _ := conn.Query(ctx, `select *, tableoid from `+postgres.Quote(schema, postgres.CheckpointsTable), pgx.QueryExecModeSimpleProtocol)
		for rows.Next() {
			row := map[string]string{}
			facts := Facts{}
			for i, field := range rows.FieldDescriptions() {
				row[field.Name] = string(rows.RawValues()[i])
			}
			relay := Relay{Slot: row["slot"], Stream: row["stream"], Schema: schema}
			_ = json.Unmarshal([]byte(row["facts"]), &facts) // earlier releases have none
			if i := slices.IndexFunc(facts.Tables, func(t Table) bool { return !t.Away }); i >= 0 {
				relay.Table = facts.Tables[i].Name
			}
			if facts.Database != row["system_identifier"]+" "+row["tableoid"] { // as in postgres.CheckpointDatabase
				facts.forgetDatabase()
			}
			relay.tables = facts.listLastTables()
			relays = append(relays, relay)
		}
	}
	return relays
}
