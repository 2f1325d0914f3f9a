package ops

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
)

// tableChecks are the names of the checks of the table and of the publication. The order matters:
// checkTable and checkPublication take their own from it by index.
var tableChecks = []string{"table", "migrations", "partition_key", "trigger", "row_security", "rules", "subscriptions", "replica_identity",
	"publication", "publication_operations", "publication_root", "publication_filter", "publication_columns", "publication_logged"}

// isDenied reports whether the role lacks a right.
func isDenied(err error) bool { return postgres.HasCode(err, pgerrcode.InsufficientPrivilege) }

// checkPrivileges names each right that the role lacks for this configuration. It reports whether the role
// may look into the schema: without that, no check of the table is possible.
func (e *examination) checkPrivileges(ctx context.Context) bool {
	missing, count, err := e.Config.Table.MissingGrants(ctx, e.sql, e.Config.Housekeeping.Uses())
	switch {
	case !e.judge("privileges", err):
		return true
	case len(missing) == 0:
		e.ok("privileges", "all %d that this configuration needs", count)
		return true
	}
	e.judge("privileges", e.withholdGrant(ctx, &fault.Error{What: "the role lacks: " + strings.Join(rights(missing), "; "),
		Remedy: "run as the owner of the table:", SQL: strings.Join(missing, "; ")}))
	closed, err := postgres.Value[bool](ctx, e.sql, `select exists (select from pg_catalog.pg_namespace
		where nspname in ($1, $2) and not has_schema_privilege(oid, 'USAGE'))`, e.Config.Table.Schema, e.Config.Table.OwnSchema)
	return err != nil || !closed // the checks of the table report an error of the connection
}

// rights shortens GRANT statements to what they give: the verb and the role are left out.
func rights(grants []string) []string {
	var short []string
	for _, grant := range grants {
		right, _, _ := strings.Cut(strings.TrimPrefix(grant, "GRANT "), " TO ")
		short = append(short, right)
	}
	return short
}

// checkTable checks the table, what migrate makes for it, and the publication.
func (e *examination) checkTable(ctx context.Context) {
	t := e.Config.Table
	layout, err := t.ReadLayout(ctx, e.sql)
	e.check("table", err, "%s has every column that the message needs", t)
	if layout.OID == 0 {
		e.skip("the table does not exist", tableChecks[1:8]...)
	} else {
		e.Config.Table = t.As(layout)
		e.table = e.checkMigrations(ctx) && err == nil
		e.checkRows(ctx)
	}
	e.checkPublication(ctx)
	if t.Several() {
		e.checkOthers(ctx)
	}
}

// checkOthers checks the further tables of the relay as a start does.
func (e *examination) checkOthers(ctx context.Context) {
	joined, unpublished, err := e.Config.Table.Join(ctx, e.sql)
	if err == nil {
		_, err = tableset.Check(ctx, e.sql, joined)
	}
	if err == nil && len(unpublished) > 0 {
		err = describeUnpublished(unpublished)
	}
	e.check("other_tables", err, "%d more are published", len(joined.All())-1)
	e.checkOtherMigrations(ctx, joined.All()[1:])
}

// checkRows checks what can keep the relay from recording outcomes in rows, and the trigger that fills new
// rows.
func (e *examination) checkRows(ctx context.Context) {
	t := e.Config.Table
	if !e.table {
		e.skip("the table differs from what migrate creates", "partition_key")
	} else {
		e.check("partition_key", t.CheckPartitionKey(ctx, e.sql), "it names no column that the relay updates")
	}
	trigger, err := t.ReadTrigger(ctx, e.sql)
	if e.judge("trigger", err) {
		e.checkTrigger(trigger)
	}
	e.check("row_security", t.CheckRowSecurity(ctx, e.sql), "hides no row from the role")
	e.check("children", t.CheckChildren(ctx, e.sql), "no table inherits from it")
	e.check("rules", t.CheckRules(ctx, e.sql), "none prevents recording outcomes")
	e.check("subscriptions", t.CheckSubscriptions(ctx, e.sql), "none inserts into the table")
	err = t.CheckIdentity(ctx, e.sql)
	if !e.table && (t.Columns.AsIs || postgres.HasCode(err, pgerrcode.UndefinedTable, pgerrcode.UndefinedColumn, pgerrcode.UndefinedFunction)) {
		e.skip("the table differs from what migrate creates", "replica_identity")
		return
	}
	e.check("replica_identity", err, "no publication prevents recording outcomes")
}

// checkTrigger checks that new rows get their id, status and created_at. A missing trigger is only a
// warning, since the application may fill them itself.
func (e *examination) checkTrigger(trigger outbox.Trigger) {
	const fill = ": the application has to fill id, status and created_at itself"
	switch {
	case e.Config.Table.Columns.Names != nil:
		e.ok("trigger", "not needed: this outbox is the application's own, which provides the ids")
	case trigger.Unqualified:
		e.warn("trigger", &fault.Error{What: trigger.Function + " calls gen_random_ulid() without its schema: inserts fail in a session whose search_path lacks the schema",
			Remedy: "write the schema in front of the call, or give the function a search_path, which costs each insert a little:",
			SQL:    fmt.Sprintf("ALTER FUNCTION %s SET search_path = %s, pg_temp", trigger.Function, postgres.Quote(e.Config.Table.Schema))})
	case trigger.Enabled:
		e.ok("trigger", "%s fills the columns of a new row", trigger.Name)
	case trigger.There:
		e.warn("trigger", &fault.Error{What: trigger.Name + " is off" + fill, Remedy: "enable the trigger, unless the application fills them",
			SQL: fmt.Sprintf("ALTER TABLE %s ENABLE TRIGGER %s", e.Config.Table, postgres.Quote(trigger.Name))})
	default:
		e.warn("trigger", &fault.Error{What: trigger.Name + " does not exist" + fill, Remedy: "create the trigger, or set OUTBOX_COLUMN_ID=id if the application fills them",
			Shell: "outbox-relay migrate"})
	}
}

// checkPublication adds a check for each part of the publication. Operations and root can be judged without
// the table in it, the others can't.
func (e *examination) checkPublication(ctx context.Context) {
	names := tableChecks[8:]
	faults, err := e.Config.Table.PublicationFaults(ctx, e.sql)
	if !e.judge(names[0], err) {
		e.skip("the publication could not be read", names[1:]...)
		return
	}
	if faults.Table != nil {
		for _, r := range provenance.ListRelays(ctx, e.sql) {
			if r.Slot == e.Config.Table.Slot && r.Table != "" && r.Table != e.Config.Table.String() {
				faults.Table = &fault.Error{What: fault.Of(faults.Table).What,
					Remedy: "check OUTBOX_TABLE, since this slot's relay has " + r.Table + "; if it is right, run `outbox-relay migrate`"}
			}
		}
	}
	// A publication that does not exist has no other fault. One without the table can have some.
	if !e.judge(names[0], faults.Table) && faults.Operations == nil && faults.Root == nil {
		e.skip("the publication doesn't exist, or doesn't include the table", names[1:]...)
		return
	}
	parts := []struct {
		err  error
		good string
	}{
		{faults.Table, e.Config.Table.Publication + " has the table"}, {faults.Operations, "inserts only"}, {faults.Root, "partitions under their root"},
		{faults.Filter, "no row is left out"}, {faults.Columns, "all columns that the message needs"}, {faults.Logged, "every part of the table writes WAL"},
	}
	e.publish = true
	for i, part := range parts {
		e.publish = e.publish && part.err == nil
		switch {
		case i == 0 && part.err != nil: // judged
		case i > 2 && faults.Table != nil:
			e.skip("the publication doesn't include the table", names[i])
		default:
			e.check(names[i], part.err, "%s", part.good)
		}
	}
}
