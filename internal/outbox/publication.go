package outbox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// State is what one new snapshot of the database shows: whether inserts still come through the publication,
// and which transactions are visible.
type State struct {
	Snapshot    Snapshot      // the snapshot itself
	Publication string        // its fingerprint; empty: the table is not published any more
	WALEnd      pglogrepl.LSN // the insert position, which is behind every commit that the snapshot sees
	Standbys    pglogrepl.LSN // how far the slowest of synchronized_standby_slots is; NoStandbys: none is named
}

// NoStandbys is the position where there is no standby to wait for: it is behind every other.
const NoStandbys = ^pglogrepl.LSN(0)

// State takes a new snapshot. The fingerprint changes with every change of the publication and of its
// table, even if that was undone: it is the oid and xmin of their catalog rows (function
// outbox_relay_publication_state, made by migrate). A name in synchronized_standby_slots that has no slot
// counts as position 0, since the walsender waits for it, too.
func (t Table) State(ctx context.Context, conn *pgx.Conn) (State, error) {
	return t.state(ctx, conn, `coalesce(`+t.own("outbox_relay_publication_state")+`(`+quote.Literal(t.Publication)+`::pg_catalog.name,
		pg_catalog.to_regclass(`+quote.Literal(t.String())+`))`+t.othersState()+`, '')`)
}

// Now is State without the fingerprint.
func (t Table) Now(ctx context.Context, conn *pgx.Conn) (State, error) {
	return t.state(ctx, conn, `''`)
}

// state reads the State. fingerprint is an expression. The statement has no parameters, so Postgres plans it only once, even
// with force_custom_plan.
func (t Table) state(ctx context.Context, conn *pgx.Conn, fingerprint string) (State, error) {
	var s State
	var snapshot, walEnd string
	var standbys *string
	err := conn.QueryRow(ctx, `
		select pg_catalog.pg_current_snapshot()::text,
			`+fingerprint+`,
			pg_catalog.pg_current_wal_insert_lsn()::text,
			(select min(coalesce(s.restart_lsn, '0/0'))::text
				from pg_catalog.regexp_split_to_table(nullif(
					pg_catalog.current_setting('synchronized_standby_slots', true), ''), '[[:space:]]*,[[:space:]]*') as n(name)
				left join pg_catalog.pg_replication_slots s on s.slot_name = pg_catalog.btrim(n.name, '" '))`).
		Scan(&snapshot, &s.Publication, &walEnd, &standbys)
	if err != nil {
		return s, fmt.Errorf("inspect publication %s: %w", t.Publication, err)
	}
	if s.Snapshot, err = ParseSnapshot(snapshot); err != nil {
		return s, err
	}
	if s.WALEnd, err = postgres.ParseLSN(walEnd); err != nil {
		return s, err
	}
	s.Standbys = NoStandbys
	if standbys != nil {
		s.Standbys, err = postgres.ParseLSN(*standbys)
	}
	return s, err
}

// othersState continues the fingerprint where the relay has several tables: it then changes with every table of the publication,
// so that a table which joins or leaves is noticed. A relay that had one table before takes that for a change, too, and publishes
// the pending rows of all.
func (t Table) othersState() string {
	if len(t.More) == 0 {
		return ""
	}
	return ` || ' ' || (select pg_catalog.md5(coalesce(string_agg(concat_ws(' ', r.oid, r.xmin, r.prrelid), ',' order by r.oid), ''))
				from pg_catalog.pg_publication_rel r join pg_catalog.pg_publication p on p.oid = r.prpubid where p.pubname = ` + quote.Literal(t.Publication) + `)`
}

// ErrUnlogged says that a partition writes no WAL: the slot brings nothing that was inserted into it.
var ErrUnlogged = errors.New("a partition is unlogged")

// publicationFacts is what the catalog says of the publication.
type publicationFacts struct {
	// all: it is for all tables, or for a schema. inserts: it publishes these. more: it publishes other
	// changes, too. root: it publishes partitions under their root. chosen: it has a list of columns.
	all, inserts, more, root, chosen bool
	// member: it has the table. filter: it has a condition for the table's rows.
	member, filter bool
	listed         []string // the table's columns that it publishes
	unlogged       []string // partitions, or the table, that write no WAL
}

// PublicationFaults is what is wrong with the publication, one field for each check of the doctor. Nil:
// nothing is.
type PublicationFaults struct {
	Table      error // it does not exist, or does not have the table
	Operations error // it does not publish inserts, or publishes more
	Root       error // partitions are published under their own names, which the decoder does not know
	Filter     error // it leaves rows out
	Columns    error // it leaves columns out that the message needs
	Logged     error // the table or a partition writes no WAL
}

// CheckPublication examines the publication and returns the first fault. Each of them would make the relay
// miss events or columns, or cost the walsender much for nothing.
func (t Table) CheckPublication(ctx context.Context, conn *pgx.Conn) error {
	all := t.All()
	faults, err := publicationFaults(ctx, conn, all)
	for _, f := range faults {
		err = cmp.Or(err, f.Table, f.Operations, f.Root, f.Filter, f.Logged, f.Columns)
	}
	return err
}

// PublicationFaults examines the publication in full. Where it does not have the table, what depends on
// that is not judged.
func (t Table) PublicationFaults(ctx context.Context, conn *pgx.Conn) (PublicationFaults, error) {
	faults, err := publicationFaults(ctx, conn, []Table{t})
	if err != nil {
		return PublicationFaults{}, err
	}
	return faults[0], nil
}

// CheckQuotedPublication returns an error if the publication exists only with quotes in its name, which came from an env file.
// A second publication wouldn't cover the WAL that the slot still holds.
func (t Table) CheckQuotedPublication(ctx context.Context, conn *pgx.Conn) error {
	var name string
	err := conn.QueryRow(ctx, `select pubname from pg_catalog.pg_publication
		where pg_catalog.btrim(pubname::text, $2) = $1 order by pubname::text = $1 desc limit 1`, t.Publication, `"'`).Scan(&name)
	if errors.Is(err, pgx.ErrNoRows) || name == t.Publication {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read publication %s: %w", t.Publication, err)
	}
	return &fault.Error{
		What:   fmt.Sprintf("publication %s doesn't exist, but %s does, whose name includes the quotes", t.Publication, name),
		Remedy: fault.KeepQuotesRemedy("OUTBOX_PUBLICATION", name),
	}
}

// publicationFaults returns what is wrong for each table, or only for the first if the publication doesn't exist.
func publicationFaults(ctx context.Context, conn *pgx.Conn, tables []Table) (faults []PublicationFaults, err error) {
	facts, err := readPublication(ctx, conn, tables)
	switch {
	case err != nil:
		return nil, fmt.Errorf("read publication %s: %w", tables[0].Publication, err)
	case len(facts) == 0:
		if err := tables[0].CheckQuotedPublication(ctx, conn); err != nil {
			return nil, err
		}
		return []PublicationFaults{{Table: tables[0].migrateFault("does not exist", "create it with `outbox-relay migrate` as the table's owner")}}, nil
	}
	for i, t := range tables {
		faults = append(faults, t.judgePublication(facts[i]))
	}
	return faults, nil
}

func (t Table) judgePublication(p publicationFacts) PublicationFaults {
	if p.all {
		return PublicationFaults{Table: t.publicationFault("is for all tables or for a schema",
			"name the table instead: run `outbox-relay migrate` as the table's owner, with another OUTBOX_PUBLICATION", "")}
	}
	f := PublicationFaults{Operations: t.operationsFault(p)}
	if !p.root {
		f.Root = t.omissionFault("does not publish partitions under their root", "publish_via_partition_root = true")
	}
	if !p.member {
		reason := "does not contain table " + t.String()
		f.Table = t.migrateFault(reason, "run `outbox-relay migrate` as the table's owner")
		if !t.hasOwnPublication() {
			f.Table = t.publicationFault(reason, checkPublicationName+"run `outbox-relay migrate` as the table's owner", "")
		}
		return f
	}
	if p.filter {
		sql := fmt.Sprintf("ALTER PUBLICATION %s DROP TABLE %s", t.publication(), t)
		f.Filter = t.publicationFault("has a row filter on "+t.String(), "events that the filter leaves out would be skipped: check OUTBOX_PUBLICATION; "+
			"if only the relay uses it, and consumers may see all rows, remove the filter: as the owner of the publication and the table, run "+
			quote.Statement(sql)+", and then `outbox-relay migrate`", "")
	}
	if len(p.unlogged) > 0 {
		sql := "ALTER TABLE " + strings.Join(p.unlogged, " SET LOGGED; ALTER TABLE ") + " SET LOGGED"
		f.Logged = &fault.Error{What: "publication " + t.Publication + " covers an unlogged table or partition",
			Remedy: "an unlogged table writes no WAL, so its events would be skipped: as the table's owner, " + sql, SQL: sql, Cause: ErrUnlogged}
	}
	f.Columns = t.columnsFault(p)
	return f
}

func (t Table) publication() string { return postgres.Quote(t.Publication) }

// hasOwnPublication reports whether the publication's name shows that it is the relay's. A wrong variable can name a subscriber's.
func (t Table) hasOwnPublication() bool { return strings.HasPrefix(t.Publication, "outbox_relay") }

const checkPublicationName = "check OUTBOX_PUBLICATION; if only the relay uses this one, "

// omissionFault is the fault of a publication that omits inserts until it gets this option. Setting it by hand misses the rows of
// open transactions: the slot omits them, and the backfill doesn't see them yet. migrate waits for these transactions, but changes
// only the options of the relay's own publication.
func (t Table) omissionFault(reason, option string) error {
	if t.hasOwnPublication() {
		return t.migrateFault(reason, "run `outbox-relay migrate` as the table's owner")
	}
	sql := fmt.Sprintf("ALTER PUBLICATION %s SET (%s)", t.publication(), option)
	return t.publicationFault(reason, "stop the outbox's writers, and as the owner of the publication, run "+sql, sql)
}

// publicationFault is a fault that SQL fixes; sql is empty where there is no single statement for it.
func (t Table) publicationFault(reason, remedy, sql string) error {
	if sql != "" && !t.hasOwnPublication() {
		remedy = checkPublicationName + strings.Replace(remedy, sql, quote.Statement(sql), 1)
		sql = ""
	}
	return &fault.Error{What: "publication " + t.Publication + " " + reason, Remedy: remedy, SQL: sql}
}

// migrateFault is a fault that `outbox-relay migrate` fixes.
func (t Table) migrateFault(reason, remedy string) error {
	return &fault.Error{What: "publication " + t.Publication + " " + reason, Remedy: remedy, Shell: "outbox-relay migrate"}
}

// readPublication reads the catalog, for each table; none: the publication does not exist. prattrs is null where
// every column is published, also those that are added later.
func readPublication(ctx context.Context, conn *pgx.Conn, tables []Table) (facts []publicationFacts, err error) {
	rows, _ := conn.Query(ctx, `
		select p.puballtables or exists (select from pg_catalog.pg_publication_namespace n where n.pnpubid = p.oid),
			p.pubinsert, p.pubupdate or p.pubdelete or p.pubtruncate, p.pubviaroot,
			r.oid is not null, r.prqual is not null, r.prattrs is not null,
			array(select a.attname from pg_catalog.pg_attribute a where a.attrelid = r.prrelid and a.attnum > 0
				and not a.attisdropped and (r.prattrs is null or a.attnum = any (r.prattrs::int2[]))),
			array(select c.oid::pg_catalog.regclass::text from `+postgres.TableTree("given.oid")+` t, `+class+` where c.relkind <> 'p' and c.relpersistence <> 'p' order by 1)
		from pg_catalog.pg_publication p cross join `+given+`
		left join lateral (select * from pg_catalog.pg_publication_rel r where r.prpubid = p.oid and r.prrelid = given.oid offset 0) r
			on (pg_catalog.to_jsonb(r) ->> 'prexcept') is distinct from 'true' -- of 19: a table that it leaves out
		where p.pubname = $2 order by given.number`, names(tables), tables[0].Publication)
	var p publicationFacts
	_, err = pgx.ForEachRow(rows, []any{&p.all, &p.inserts, &p.more, &p.root, &p.member, &p.filter, &p.chosen, &p.listed, &p.unlogged}, func() error {
		facts = append(facts, p)
		return nil
	})
	return facts, err
}

// operationsFault is about which changes the publication has.
func (t Table) operationsFault(p publicationFacts) error {
	sql := fmt.Sprintf("ALTER PUBLICATION %s SET (publish = 'insert')", t.publication())
	switch {
	case !p.inserts:
		return t.omissionFault("does not publish inserts", "publish = 'insert'")
	case p.more:
		return t.publicationFault("publishes more than inserts, which costs the walsender every update of a row",
			"as the owner of the publication, "+sql, sql)
	}
	return nil
}

// columnsFault is about columns that the message needs and the publication does not list.
func (t Table) columnsFault(p publicationFacts) error {
	have := Layout{Columns: map[string]bool{}}
	for _, column := range p.listed {
		have.Columns[column] = true
	}
	if missing := have.Lacks(t.Columns.Required()); len(missing) > 0 {
		return t.migrateFault("does not list column "+strings.Join(missing, ", "), "as the table's owner, run `outbox-relay migrate`, which extends the list")
	}
	// A column that the message can do without may have been renamed: then the list has a name that no
	// event knows, and not the new one. The message would silently lack its value.
	strange, unlisted := t.Columns.Unknown(p.listed), have.Lacks(t.Columns.Optional())
	if p.chosen && len(strange) > 0 && len(unlisted) > 0 {
		return t.migrateFault(fmt.Sprintf("lists column %s, but not %s, which the message uses", strings.Join(strange, ", "), strings.Join(unlisted, ", ")),
			fmt.Sprintf("if it was renamed, restore its name; otherwise add %s to the table and run `outbox-relay migrate` as the table's owner",
				strings.Join(unlisted, ", ")))
	}
	return nil
}
