package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Room is how many slots and walsenders the server has left for a relay, and what bounds the WAL that it
// keeps for one. Sizes and times are as SHOW prints them.
type Room struct {
	MaxSlots, Slots     int      // the limit, and how many exist
	MaxSenders, Senders int      // the limit, and how many run, for standbys too
	KeepSize            string   // max_slot_wal_keep_size; -1: no bound
	IdleTimeout         string   // idle_replication_slot_timeout; 0: none, or the server is older than 18
	Standbys            int      // physical slots in use
	Synchronized        string   // synchronized_standby_slots; empty: none, or the server is older than 17
	Away                []string // names in it whose slot does not exist or is not in use: the walsender waits for them
}

// ReadRoom reads the server's limits; every role may. Settings that only newer servers have are read with
// missing_ok, so that one statement serves all versions.
func ReadRoom(ctx context.Context, conn *pgx.Conn) (r Room, err error) {
	err = conn.QueryRow(ctx, `select current_setting('max_replication_slots')::int,
			(select count(*) from pg_catalog.pg_replication_slots),
			current_setting('max_wal_senders')::int, (select count(*) from pg_catalog.pg_stat_replication),
			current_setting('max_slot_wal_keep_size'), coalesce(current_setting('idle_replication_slot_timeout', true), '0'),
			(select count(*) from pg_catalog.pg_replication_slots where slot_type = 'physical' and active),
			coalesce(current_setting('synchronized_standby_slots', true), ''),
			array(select n.name from pg_catalog.regexp_split_to_table(nullif(
					current_setting('synchronized_standby_slots', true), ''), '[[:space:]]*,[[:space:]]*') as n(name)
				left join pg_catalog.pg_replication_slots s on s.slot_name = pg_catalog.btrim(n.name, '" ')
				where s.active is not true)`).
		Scan(&r.MaxSlots, &r.Slots, &r.MaxSenders, &r.Senders, &r.KeepSize, &r.IdleTimeout, &r.Standbys, &r.Synchronized, &r.Away)
	return r, fault.Wrap(err, "read the server's limits")
}

// Link is what lies between the client and the server.
type Link struct {
	User, Database string
	Proxied        bool   // a pooler answers in the server's place: the process id that it gave is not the server's
	TLS            string // version and cipher, as the server reports them; empty: no encryption
}

// ReadLink asks the server about the connection.
func ReadLink(ctx context.Context, conn *pgx.Conn) (l Link, err error) {
	var pid uint32
	err = conn.QueryRow(ctx, `select current_user, current_database(), pg_catalog.pg_backend_pid(),
			coalesce((select version || ', ' || cipher from pg_catalog.pg_stat_ssl where ssl and pid = pg_catalog.pg_backend_pid()), '')`).
		Scan(&l.User, &l.Database, &pid, &l.TLS)
	if err != nil {
		return l, fmt.Errorf("ask the server about the connection: %w", err)
	}
	l.Proxied = pid != conn.PgConn().PID()
	return l, nil
}

// Uses says for which optional work a role needs rights, beyond those that every relay has.
type Uses struct {
	Retention bool // removing published rows, and partitions
	Retries   bool // retrying failed rows
}

// MissingGrants returns the rights that the role lacks, as the statements that give them. count is how many
// rights were checked. It needs no right but that to connect.
func (t Table) MissingGrants(ctx context.Context, conn *pgx.Conn, uses Uses) (missing []string, count int, err error) {
	for _, other := range t.All()[1:] {
		lacks, n, err := other.MissingGrants(ctx, conn, uses)
		if err != nil {
			return nil, 0, err
		}
		missing, count = append(missing, lacks...), count+n
	}
	var user, database string
	var connects bool
	var closed []string
	// The schema is looked up by its oid: by its name, one that does not exist would be an error.
	err = conn.QueryRow(ctx, `select current_user, current_database(), has_database_privilege(current_database(), 'CONNECT'),
		array(select nspname::text from pg_catalog.pg_namespace where nspname in ($1, $2) and not has_schema_privilege(oid, 'USAGE') order by 1)`, t.Schema, t.OwnSchema).
		Scan(&user, &database, &connects, &closed)
	if err != nil {
		return nil, 0, fmt.Errorf("read the role's rights: %w", err)
	}
	to := " TO " + postgres.Quote(user)
	if !connects {
		missing = append(missing, "GRANT CONNECT ON DATABASE "+postgres.Quote(database)+to)
	}
	for _, schema := range closed {
		missing = append(missing, "GRANT USAGE ON SCHEMA "+postgres.Quote(schema)+to)
	}
	if len(closed) > 0 { // nothing in them can be examined
		return missing, 2, nil
	}
	count += 2
	for _, g := range t.grants(uses) {
		lacks, err := g.missing(ctx, conn)
		if err != nil {
			return nil, 0, fmt.Errorf("read the role's rights: %w", err)
		}
		for _, right := range lacks {
			missing = append(missing, "GRANT "+right+" ON "+g.object+to)
		}
		count += max(len(g.rights), 1)
	}
	return missing, count, nil
}

// grant is what the role needs on one object: rights on a table, UPDATE of some columns, or EXECUTE of a
// function.
type grant struct {
	object  string   // as GRANT names it
	name    string   // as to_regclass or to_regprocedure takes it
	kind    string   // columns, function or partitions; empty: a table
	rights  []string // on a table, such as SELECT
	columns []string // those of kind columns, to be updated
	of      string   // of kind partitions: the right only matters where this table is partitioned
}

// grants lists what a relay with this configuration needs. deploy/postgres/roles.sql gives the same to the
// roles that it makes.
func (t Table) grants(uses Uses) []grant {
	events := grant{object: t.String(), name: t.String(), rights: []string{"SELECT"}}
	update := grant{object: t.String(), name: t.String(), kind: "columns", columns: t.updatedColumns(uses)}
	if t.Mode == Delete || uses.Retention {
		events.rights = append(events.rights, "DELETE")
	}
	all := []grant{events, update}
	for _, own := range postgres.OwnTablesFor(t.Columns.AsIs) {
		all = append(all, t.ownGrant(own))
	}
	secret := t.own("outbox_relay_secret")
	all = append(all, t.executeGrant("outbox_relay_publication_state(name, regclass)"), grant{object: secret, name: secret, rights: []string{"SELECT"}})
	if uses.Retries {
		all = append(all, t.executeGrant("outbox_relay_ask(regclass, text)"))
	}
	if t.Columns.AsIs {
		return all
	}
	return append(all, t.managedGrants(uses)...)
}

// updatedColumns lists the columns on which the relay needs UPDATE. It needs one to lock the rows that it deletes.
func (t Table) updatedColumns(uses Uses) []string {
	usual := []string{"status", "published_at", "failed_at", "failed_reasons", "failed_attempts"}
	switch m := t.Mapping(); {
	case m.ReadOnly:
		return nil
	case !m.HasMarker():
		return []string{cmp.Or(append([]string{t.Columns.Name("payload")}, t.Columns.PayloadColumns...)...)}
	case uses.Retries:
		usual = append(usual, "retried_at", "retried_attempts")
	}
	var columns []string
	for _, name := range usual {
		if own := t.Columns.Name(name); own != "" {
			columns = append(columns, own)
		}
	}
	return columns
}

// managedGrants are for the objects that only a managed table has.
func (t Table) managedGrants(uses Uses) []grant {
	all := []grant{t.executeGrant("outbox_relay_check_partition_key(regclass)"), t.executeGrant("outbox_relay_emit_deferred(regclass, name)")}
	if uses.Retries {
		all = append(all, t.executeGrant(t.ownName("outbox_retry")+"(text[])"), t.executeGrant(t.ownName("outbox_retry_all")+"()"))
	}
	if uses.Retention {
		drop := t.executeGrant("outbox_relay_drop_partitions(regclass, interval)")
		drop.kind, drop.of = "partitions", t.String()
		all = append(all, drop)
	}
	return all
}

// ownGrant is the relay's privileges on one of its own tables.
func (t Table) ownGrant(own postgres.OwnTable) grant {
	name := t.Kept(own.Name)
	if own.Emit {
		name = t.own(own.Name)
	}
	return grant{object: name, name: name, rights: own.Privileges}
}

// executeGrant is the right to call one of the functions that migrate makes. signature is its name with the
// types of its arguments.
func (t Table) executeGrant(signature string) grant {
	arguments := strings.LastIndex(signature, "(")
	own := t.own(signature[:arguments]) + signature[arguments:]
	return grant{object: "FUNCTION " + own, name: own, kind: "function"}
}

// missing returns the rights that the role lacks on the object. An object that does not exist has none to
// lack: other checks report it.
func (g grant) missing(ctx context.Context, conn *pgx.Conn) (lacks []string, err error) {
	switch g.kind {
	// One right for all missing columns, in the order of the grant. What the table lacks is left out.
	case "columns":
		var columns []string
		err = conn.QueryRow(ctx, `select array(select pg_catalog.quote_ident(attname) from pg_catalog.pg_attribute
			where attrelid = pg_catalog.to_regclass($1) and attname = any ($2) and not attisdropped
				and not has_column_privilege(attrelid, attnum, 'UPDATE')
			order by array_position($2, attname::text))`, g.name, g.columns).Scan(&columns)
		if len(columns) > 0 {
			lacks = []string{"UPDATE (" + strings.Join(columns, ", ") + ")"}
		}
	// to_regprocedure is null for a function that does not exist, and so is the privilege.
	case "function", "partitions":
		var may bool
		err = conn.QueryRow(ctx, `select coalesce(has_function_privilege(pg_catalog.to_regprocedure($1), 'EXECUTE'), true)
			or $2 <> '' and exists (select from pg_catalog.pg_class where oid = pg_catalog.to_regclass($2) and relkind <> 'p')`, g.name, g.of).Scan(&may)
		if !may {
			lacks = []string{"EXECUTE"}
		}
	default:
		err = conn.QueryRow(ctx, `select array(select r from unnest($2::text[]) r
			where not has_table_privilege(pg_catalog.to_regclass($1), r))`, g.name, g.rights).Scan(&lacks)
		if len(lacks) > 1 {
			lacks = []string{strings.Join(lacks, ", ")}
		}
	}
	return lacks, err
}

// Trigger is the one that migrate makes, which fills id, status and created_at of a new row.
type Trigger struct {
	Name        string // on_<table>_create
	There       bool   // it exists
	Enabled     bool   // it fires for the application's inserts
	Function    string // the function that it calls, as SQL names it
	Unqualified bool   // the function finds gen_random_ulid() by the search_path of whoever inserts
}

// ReadTrigger reads the table's trigger. The function's source is searched, without its comments, for a
// call of gen_random_ulid() that names no schema; a search_path of the function's own makes that harmless.
func (t Table) ReadTrigger(ctx context.Context, conn *pgx.Conn) (g Trigger, err error) {
	g.Name = postgres.TriggerName(t.Name)
	err = conn.QueryRow(ctx, `select g.oid is not null, coalesce(g.tgenabled in ('O', 'A'), false), coalesce(f.oid::pg_catalog.regprocedure::text, ''),
			coalesce(pg_catalog.regexp_replace(f.prosrc, '--[^\n]*', '', 'g') ~ '(^|[^."[:alnum:]_])gen_random_ulid[[:space:]]*[(]', false)
				and not exists (select from unnest(f.proconfig) as c where c like 'search_path=%')
		from pg_catalog.pg_class c left join pg_catalog.pg_trigger g on g.tgrelid = c.oid and g.tgname = $2
			left join pg_catalog.pg_proc f on f.oid = g.tgfoid
		where c.oid = pg_catalog.to_regclass($1)`, t.String(), g.Name).
		Scan(&g.There, &g.Enabled, &g.Function, &g.Unqualified)
	return g, fault.Wrap(err, "look at the trigger of table %s", t)
}

// CheckIdentity asks Postgres to plan what the relay does to rows, of the table and of its own tables;
// EXPLAIN changes nothing. Postgres refuses such a statement, whoever sends it, where another publication
// publishes updates or deletes of the table, and the table has no replica identity or the publication does
// not list its columns.
func (t Table) CheckIdentity(ctx context.Context, conn *pgx.Conn) error {
	m := t.Mapping()
	row := m.IsAmong("array(select null::text)") // the planner can't tell that it finds none
	statements := []string{`with ` + m.Publish("published", row) + `, ` + m.Fail("failed", row, "null::jsonb", "null::jsonb") + ` select`}
	for _, own := range t.ownTables() {
		statements = append(statements, `update `+own+` set slot = slot where slot = ''`)
	}
	for _, statement := range statements {
		_, err := conn.Exec(ctx, `explain `+statement)
		var pgErr *pgconn.PgError
		switch {
		case errors.As(err, &pgErr) && (pgErr.Code == pgerrcode.ObjectNotInPrerequisiteState || pgErr.Code == pgerrcode.InvalidColumnReference):
			return t.identityFault(ctx, conn, pgErr)
		case err != nil:
			return fmt.Errorf("check that table %s can be updated: %w", t, err)
		}
	}
	return nil
}

// family selects the table $1 and its partitions.
var family = tree("pg_catalog.to_regclass($1)")

// identityFault explains the refusal, and asks the catalog for the statements that end it: a replica
// identity for each table or partition that has none, or the whole table for publications that have only
// some of its columns or rows.
func (t Table) identityFault(ctx context.Context, conn *pgx.Conn, refused *pgconn.PgError) error {
	f := &fault.Error{What: "no outcome can be recorded, since Postgres refuses it: " + refused.Message, Cause: refused,
		Remedy: "another publication publishes updates or deletes of the table: give the table a replica identity"}
	// relreplident is f for the whole row, n for nothing, d for the primary key, i for another index; the
	// last two identify a row only if that index exists.
	ask := `select array(select format('ALTER TABLE %s REPLICA IDENTITY %s', c.oid::regclass,
			case when exists (select from pg_catalog.pg_index i where i.indrelid = c.oid and i.indisprimary) then 'DEFAULT' else 'FULL' end)
		from ` + family + ` l join pg_catalog.pg_class c on c.oid = l.relid
		where c.relkind = 'r' and not case c.relreplident when 'f' then true when 'n' then false
			else exists (select from pg_catalog.pg_index i where i.indrelid = c.oid
				and case c.relreplident when 'd' then i.indisprimary else i.indisreplident end) end)`
	if refused.Code != pgerrcode.ObjectNotInPrerequisiteState {
		f.What += ": " + refused.Detail
		f.Remedy = "another publication publishes updates or deletes of the table, but not all of its columns or rows: let that publication publish all"
		ask = `select array(select format('ALTER PUBLICATION %1$I DROP TABLE %2$s; ALTER PUBLICATION %1$I ADD TABLE %2$s', p.pubname, r.prrelid::regclass)
			from pg_catalog.pg_publication_rel r join pg_catalog.pg_publication p on p.oid = r.prpubid and (p.pubupdate or p.pubdelete)
			where (r.prattrs is not null or r.prqual is not null)
				and r.prrelid in (select relid from ` + family + ` l)
			order by p.pubname)`
	}
	var statements []string
	if err := conn.QueryRow(ctx, ask, t.String()).Scan(&statements); err != nil {
		return fmt.Errorf("look for the publications of table %s: %w", t, err)
	}
	f.SQL = strings.Join(statements, "; ")
	return f
}

// Lacking returns the functions of migrate that do not exist, by their signatures. retry are those whose
// names depend on the table's: package migrations knows them.
func (t Table) Lacking(ctx context.Context, conn *pgx.Conn, retry ...string) (lacking []string, err error) {
	signatures := []string{"outbox_relay_publication_state(name, regclass)", "outbox_relay_publish(name, regclass, text[])", "outbox_relay_ask(regclass, text)"}
	if !t.Columns.AsIs {
		signatures = append(signatures, "outbox_relay_check_partition_key(regclass)", "outbox_relay_drop_partitions(regclass, interval)")
	}
	for _, signature := range slices.Concat(signatures, retry) {
		var there bool
		own := t.executeGrant(signature).name
		if err := conn.QueryRow(ctx, `select pg_catalog.to_regprocedure($1) is not null`, own).Scan(&there); err != nil {
			return nil, fmt.Errorf("look for function %s: %w", own, err)
		}
		if !there {
			lacking = append(lacking, own)
		}
	}
	return lacking, nil
}
