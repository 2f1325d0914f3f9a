package postgres

import "strings"

// This file has the one list of the tables in which relays keep their records. migrate creates them, the
// relay's role gets its privileges on them, and drop cleans them up, all by this list.

// Names of the tables that are used outside this list.
const (
	CheckpointsTable = "outbox_relay_checkpoints"
	RecentTable      = "outbox_relay_recent"
	SkippedTable     = "outbox_relay_skipped"
	ChangesTable     = "outbox_relay_changes"
	FailuresTable    = "outbox_relay_failures"
)

// RowScope says to whom the rows of a table belong.
type RowScope int

const (
	// SlotScope is for rows that have the column slot, and end with that slot.
	SlotScope RowScope = iota
	// RegistryScope is for rows that name slots in the column slots, and end with the last of them.
	RegistryScope
	// OutboxScope is for rows that have the column outbox. They outlive a slot, as the outbox's own rows do.
	OutboxScope
)

// OwnTable is one of the relay's own tables. The file of its name in migrations/tables defines it.
type OwnTable struct {
	Name  string
	Scope RowScope
	// Required says that no relay or command works without the table.
	Required bool
	// AsIs says that the table exists only for outboxes that are used as they are.
	AsIs bool
	// Emit says that the table is behind outbox_emit, so each schema with a managed outbox has its own. Only functions write it:
	// a role that could write it could publish events, or lose them.
	Emit bool
	// Privileges are those that the relay's role needs.
	Privileges []string
	// AddedColumns are those that migrate adds to a table of an older schema. Their defaults are true of every existing row.
	AddedColumns []string
}

var readWrite = []string{"SELECT", "INSERT", "UPDATE", "DELETE"}

// OwnTables lists the tables. The secret is not among them: it is no record, and relays only read it.
var OwnTables = []OwnTable{
	{Name: CheckpointsTable, Scope: SlotScope, Required: true, Privileges: []string{"SELECT", "INSERT", "UPDATE"},
		AddedColumns: []string{"backfilled", "backlog_end", "others_subject", "tables", "others_marked_at", "started_at", "left_out_xid", "follows", "marked_ahead", "facts",
			"stream_server"}},
	{Name: "outbox_relay_history", Scope: SlotScope, Required: true, Privileges: readWrite},
	{Name: "outbox_relay_batches", Scope: SlotScope, Required: true, Privileges: readWrite, AddedColumns: []string{"versions"}},
	{Name: "outbox_relay_backlog", Scope: SlotScope, Required: true, Privileges: readWrite},
	{Name: "outbox_relay_leftovers", Scope: SlotScope, Required: true, Privileges: readWrite, AddedColumns: []string{"refused", "refused_at", "version"}},
	{Name: RecentTable, Scope: SlotScope, Required: true, Privileges: readWrite},
	{Name: "outbox_relay_lost", Scope: SlotScope, Required: true, Privileges: readWrite},
	{Name: "outbox_relay_holds", Scope: OutboxScope, Required: true, Privileges: readWrite},
	{Name: SkippedTable, Scope: SlotScope, Privileges: readWrite},
	{Name: ChangesTable, Scope: SlotScope, Privileges: readWrite},
	{Name: FailuresTable, Scope: OutboxScope, AsIs: true, Privileges: readWrite, AddedColumns: []string{"version"}},
	{Name: "outbox_relay_readers", Scope: RegistryScope, Emit: true, Privileges: []string{"SELECT"}},
	{Name: "outbox_relay_deferred", Scope: OutboxScope, Emit: true, Privileges: []string{"SELECT"}},
}

// OwnTablesFor returns the tables that migrate creates for an outbox that is used as it is, or for a managed one.
func OwnTablesFor(asIs bool) (tables []OwnTable) {
	for _, t := range OwnTables {
		if asIs && !t.Emit || !asIs && !t.AsIs {
			tables = append(tables, t)
		}
	}
	return tables
}

// RequiredOwnTables returns the names of the required tables.
func RequiredOwnTables() (names []string) {
	for _, t := range OwnTables {
		if t.Required {
			names = append(names, t.Name)
		}
	}
	return names
}

// CheckpointDatabase is SQL that identifies the database of the checkpoint c. A restored dump has another, and other OIDs.
const CheckpointDatabase = `concat_ws(' ', c.system_identifier, c.tableoid)`

// AssignMarkedAhead returns the assignment that adds the sequences in a parameter to a checkpoint's list of marked messages.
func AssignMarkedAhead(parameter string) string {
	return `marked_ahead = marked_ahead + (
			select pg_catalog.range_agg(pg_catalog.int8range(n, n, '[]')) from unnest(` + parameter + `::bigint[]) as n)`
}

// WhereSlot returns the end of a query for the checkpoint of the slot in a parameter. The row must also meet the conditions.
//
// An old snapshot keeps all versions of the row, and "slot = $1" would read each. The index has equal keys in the order of their
// pages, so a backward scan usually meets the newest version first. The planner would ignore ORDER BY after an equality.
func WhereSlot(parameter string, conditions ...string) string {
	isSlot := "slot between " + parameter + " and " + parameter
	return " where " + strings.Join(append([]string{isSlot}, conditions...), " and ") + " order by slot desc limit 1"
}

// PublishedOutboxes returns a query for the tables of a publication whose schemas have the relay's tables. publication is an
// expression for its name. The query has two columns: name, which is quoted for SQL, and schema, which is not.
func PublishedOutboxes(publication string) string {
	return `select pg_catalog.format('%I.%I', nspname, outbox.relname) as name, nspname as schema
        from pg_catalog.pg_publication as p join pg_catalog.pg_publication_rel as membership on prpubid = p.oid
        join pg_catalog.pg_class as outbox on outbox.oid = prrelid join pg_catalog.pg_namespace as home on home.oid = outbox.relnamespace
        where pubname = ` + publication + `
            and exists (select from pg_catalog.pg_class where relnamespace = home.oid and relname = any ('{` + CheckpointsTable + `, outbox_relay_secret}'))
        order by membership.oid`
}

// AddedColumns lists the columns that migrate adds to an outbox table, by their default names. With OUTBOX_TABLE_LAYOUT=as-is, it adds
// none.
var AddedColumns = []string{"version", "status", "published_at", "failed_at", "failed_reasons", "failed_attempts", "retried_at", "retried_attempts",
	"created_at", "aggregate_id", "headers"}
