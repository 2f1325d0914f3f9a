package checks

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/migrations"
)

var tableChecks = []*Check{
	{Name: "privileges", needs: []string{"primary"}, judge: judgePrivileges},
	{Name: "logical_messages", needs: []string{"primary"}, judge: judgeLogicalMessages},
	{Name: "table", needs: []string{"privileges"}, judge: judgeColumns},
	{Name: "migrations", needs: []string{"row_security"}, judge: judgeMigrations},
	{Name: "partition_key", needs: []string{"migrations"}, judge: askTable(outbox.Table.CheckPartitionKey, "it names no column that the relay updates")},
	{Name: "trigger", needs: []string{"table"}, judge: withFact(pickTrigger, judgeTrigger)},
	{Name: "row_security", needs: []string{"table"}, judge: askTable(outbox.Table.CheckRowSecurity, "hides no row from the role")},
	{Name: "children", needs: []string{"table"}, judge: askTable(outbox.Table.CheckChildren, "no table inherits from it")},
	{Name: "rules", needs: []string{"table"}, judge: askTable(outbox.Table.CheckRules, "none prevents recording outcomes")},
	{Name: "subscriptions", needs: []string{"table"}, judge: askTable(outbox.Table.CheckSubscriptions, "none inserts into the table")},
	{Name: "replica_identity", needs: []string{"migrations"}, judge: askTable(outbox.Table.CheckIdentity, "no publication prevents recording outcomes")},
}

// askTable returns a judge that makes one of the start's checks of the first table.
func askTable(check func(outbox.Table, context.Context, *pgx.Conn) error, note string) judge {
	return func(ctx context.Context, f *facts.Set) (Result, error) {
		table, err := f.FirstTable(ctx)
		if err == nil {
			err = f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) error { return check(table, ctx, conn) })
		}
		return sortError(err, "%s", note)
	}
}

// judgePrivileges names each privilege that the role lacks. The checks of the table need only the use of its schema.
func judgePrivileges(ctx context.Context, f *facts.Set) (Result, error) {
	config := f.Settings.Relay
	var grants []string
	var needed int
	err := f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) (err error) {
		grants, needed, err = config.Table.MissingGrants(ctx, conn, config.Housekeeping.Uses())
		return err
	})
	if err != nil || len(grants) == 0 {
		return pass("all %d that this configuration needs", needed), err
	}
	result := reportMissingGrants(ctx, f, grants)
	isSchemaClosed, err := facts.Ask(ctx, f, func(ctx context.Context, conn *pgx.Conn) (bool, error) {
		return postgres.Value[bool](ctx, conn, `select exists (select from pg_catalog.pg_namespace
			where nspname in ($1, $2) and not has_schema_privilege(oid, 'USAGE'))`, config.Table.Schema, config.Table.OwnSchema)
	})
	result.isPassable = !isSchemaClosed
	return result, err
}

func judgeLogicalMessages(ctx context.Context, f *facts.Set) (Result, error) {
	if table := f.Settings.Relay.Table; table.Mode == outbox.Keep && !table.Columns.FollowsRows {
		return pass("publishing needs none with OUTBOX_AFTER_PUBLISH=keep"), nil
	}
	return sortError(f.Query(ctx, inspect.CheckLogicalMessages), "the role may write them")
}

func reportMissingGrants(ctx context.Context, f *facts.Set, grants []string) Result {
	return report(withholdGrant(ctx, f, &fault.Error{What: "the role lacks: " + summarizeGrants(grants),
		Remedy: "run as the owner of the table:", SQL: strings.Join(grants, "; ")}))
}

// summarizeGrants leaves the verb and the role out of GRANT statements.
func summarizeGrants(grants []string) string {
	var privileges []string
	for _, grant := range grants {
		privilege, _, _ := strings.Cut(strings.TrimPrefix(grant, "GRANT "), " TO ")
		privileges = append(privileges, privilege)
	}
	return strings.Join(privileges, "; ")
}

func judgeColumns(ctx context.Context, f *facts.Set) (Result, error) {
	table, err := f.FirstTable(ctx)
	return sortError(err, "%s has every column that the message needs", table)
}

// judgeMigrations reports the differences that migrate would fix or refuse. Later checks need only that its tables and functions exist.
func judgeMigrations(ctx context.Context, f *facts.Set) (Result, error) {
	table, err := f.FirstTable(ctx)
	if err != nil {
		return Result{}, err
	}
	var isUsable bool
	err = f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		unusable := table.CheckOwnTables(ctx, conn)
		lacking, err := table.Lacking(ctx, conn)
		isUsable = unusable == nil && err == nil && len(lacking) == 0
		return cmp.Or(findDrift(ctx, conn, f.Settings.Migrate, table), unusable, err)
	})
	result, err := sortError(err, "migrate has nothing to change")
	result.isPassable = isUsable
	return result, err
}

// findDrift returns a fault if migrate would change or refuse the table.
func findDrift(ctx context.Context, conn *pgx.Conn, target migrations.Target, t outbox.Table) error {
	const mostShown = 5
	target.Schema = t.Schema
	target.Table = t.Name
	drift, err := migrations.Drift(ctx, conn, target)
	if err != nil || len(drift) == 0 {
		return err
	}
	if more := len(drift) - mostShown; more > 0 {
		drift = append(drift[:mostShown], fmt.Sprintf("and %d more", more))
	}
	return &fault.Error{What: target.String() + ": " + strings.Join(drift, "; "),
		Remedy: "run migrate from this release, as the table's owner", Shell: "outbox-relay migrate"}
}

func pickTrigger(f *facts.Set) facts.Fact[outbox.Trigger] { return f.Trigger }

// judgeTrigger only warns of a missing trigger, since the application may fill the columns itself.
func judgeTrigger(trigger outbox.Trigger, s facts.Settings) Result {
	const effect = ": the application has to fill id, status and created_at itself"
	switch table := s.Relay.Table; {
	case table.Columns.Names != nil:
		return pass("not needed: this outbox is the application's own, which provides the ids")
	case trigger.Unqualified:
		return advise(&fault.Error{
			What:   trigger.Function + " calls gen_random_ulid() without its schema: inserts fail in a session whose search_path lacks the schema",
			Remedy: "as the owner of the function, write the schema in front of the call, or give the function a search_path, which costs each insert a little:",
			SQL:    fmt.Sprintf("ALTER FUNCTION %s SET search_path = %s, pg_temp", trigger.Function, postgres.Quote(table.Schema))})
	case trigger.Enabled:
		return pass("%s fills the columns of a new row", trigger.Name)
	case trigger.There:
		return advise(&fault.Error{What: trigger.Name + " is off" + effect,
			Remedy: "enable the trigger as the table's owner, unless the application fills them",
			SQL:    fmt.Sprintf("ALTER TABLE %s ENABLE TRIGGER %s", table, postgres.Quote(trigger.Name))})
	}
	return advise(&fault.Error{What: trigger.Name + " does not exist" + effect,
		Remedy: "create the trigger as the table's owner, or set OUTBOX_COLUMN_ID=id if the application fills them", Shell: "outbox-relay migrate"})
}
