// Package readers finds the programs besides relays that read the database's WAL, and says how to keep the relay from stopping them.
// It works before anything is installed, and locks none of the application's tables.
package readers

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// Slot is a logical slot of the database.
type Slot struct {
	Name   string
	Plugin string
	// PID is the process that reads the slot, or 0 if none does.
	PID int
	// HeldBytes is how much WAL Postgres keeps for the slot. That is none once it has invalidated the slot.
	HeldBytes int64
	// Application is the reader's application_name. It is empty if there is no reader, or the role can't see it.
	Application string `db:"-"`
	// IsRelay says that the slot belongs to an outbox-relay.
	IsRelay bool `db:"-"`
}

// Check returns the warnings for a relay of the configured tables, each with its own remedy.
func Check(ctx context.Context, conn *pgx.Conn, configured outbox.Table) ([]*fault.Error, error) {
	tables, err := configured.ToMigrate(ctx, conn)
	if err != nil {
		return nil, err
	}
	publications, err := listAffectedPublications(ctx, conn, tables)
	if err != nil {
		return nil, err
	}
	slots, err := ListSlots(ctx, conn, configured.Slot)
	return slices.Concat(warnOfMessages(slots), warnOfPublications(publications, tables), warnOfUnreadSlots(slots)), err
}

// ListSlots returns the logical slots of the database, except ownSlot.
func ListSlots(ctx context.Context, conn *pgx.Conn, ownSlot string) ([]Slot, error) {
	rows, _ := conn.Query(ctx, `select slot_name::text, coalesce(plugin::text, ''), coalesce(active_pid, 0),
			coalesce(case when wal_status = 'lost' then null when pg_is_in_recovery() then pg_last_wal_replay_lsn() else pg_current_wal_lsn() end
				- restart_lsn, 0)::bigint
		from pg_replication_slots where database = current_database() and slot_name <> $1 order by 1`, ownSlot)
	slots, err := pgx.CollectRows(rows, pgx.RowToStructByPos[Slot])
	if err != nil || len(slots) == 0 {
		return nil, fault.Wrap(err, "list the slots")
	}
	assumeRelay, err := postgres.Value[bool](ctx, conn, assumeRelaySQL, postgres.CheckpointsTable)
	if err != nil {
		return nil, fault.Wrap(err, "look for other relays")
	}
	// Some hosts deny pg_stat_activity. The readers then have no names.
	applications, _ := postgres.Value[map[int]string](ctx, conn, `select json_object_agg(pid, application_name) from pg_stat_activity
		where pid in (select active_pid from pg_replication_slots)`)
	relays := provenance.ListRelays(ctx, conn)
	for i := range slots {
		slot := &slots[i]
		slot.Application = applications[slot.PID]
		slot.IsRelay = slot.belongsToRelay(relays, assumeRelay)
	}
	return slots, nil
}

// assumeRelaySQL is true if the role can't read some relay's checkpoints, and all publications look like a relay's.
const assumeRelaySQL = `select exists (select from pg_class where relname = $1 and relkind = 'r'
		and not (has_schema_privilege(relnamespace, 'usage') and has_table_privilege(oid, 'select')))
	and not exists (select from pg_publication where puballtables or pubupdate or pubdelete or not pubviaroot)`

// belongsToRelay knows a relay's slot by its checkpoint, or by the name of its reader. With neither, it returns assumeRelay.
func (s Slot) belongsToRelay(relays []provenance.Relay, assumeRelay bool) bool {
	hasCheckpoint := slices.ContainsFunc(relays, func(r provenance.Relay) bool { return r.Slot == s.Name })
	switch {
	case s.Plugin != "pgoutput":
		return false
	case hasCheckpoint, strings.HasPrefix(s.Name, devname.SlotPrefix):
		return true
	case s.Application != "":
		return strings.HasPrefix(s.Application, postgres.WalsenderName)
	}
	return assumeRelay
}

// listAffectedPublications returns the other publications that will pick up tables or columns which migrate creates. These are
// publications for all tables or for a whole schema, and those that list an outbox table or one of its partitions.
//
// The view pg_publication_tables isn't used, since it can lock each table.
func listAffectedPublications(ctx context.Context, conn *pgx.Conn, tables []outbox.Table) ([]string, error) {
	var schemas, managed, columns []string
	for _, t := range tables {
		schemas = append(schemas, cmp.Or(t.OwnSchema, t.Schema))
		if !t.Columns.AsIs {
			managed = append(managed, postgres.Quote(t.Schema, t.Name))
		}
	}
	for _, usual := range postgres.AddedColumns {
		columns = append(columns, tables[0].Columns.Name(usual))
	}
	names, err := postgres.Value[[]string](ctx, conn, `with extended as (
			select part.oid, part.relnamespace
			from pg_class c join pg_namespace n on n.oid = c.relnamespace
			cross join lateral `+postgres.TableTree("c.oid")+` as parts join pg_class part on part.oid = parts.relid
			where array[nspname::text, c.relname::text] in (select parse_ident(name) from unnest($3::text[]) as name)
				and not $4::text[] <@ array(select attname::text from pg_attribute where attrelid = c.oid))
		select array(select quote_ident(pubname) from pg_publication p
		where pubname <> $1 and (puballtables
			or exists (select from pg_publication_namespace join pg_namespace n on n.oid = pnnspid
				where pnpubid = p.oid and (nspname = any ($2::text[]) or n.oid in (select relnamespace from extended)))
			or exists (select from pg_publication_rel where prpubid = p.oid and prattrs is null and prrelid in (select oid from extended)))
		order by 1)`, tables[0].Publication, schemas, managed, columns)
	return names, fault.Wrap(err, "list the publications")
}
