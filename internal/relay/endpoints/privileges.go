package endpoints

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
)

// CheckPrivileges checks that the role may mark rows as published, or delete them. If the relay has one table, a missing
// privilege is an error. With several tables, it is a warning. A privilege that only retention or automatic retries need also
// causes just a warning.
func (c *Conns) CheckPrivileges(ctx context.Context, uses outbox.Uses) error {
	conn := c.DB.SQL
	tables := c.DB.Tables.Usable().All()
	role, denied, err := findUnwritable(ctx, conn, tables)
	if err != nil {
		return err
	}
	command := "outbox-relay migrate --grant-relay " + quote.Shell(role)
	remedy := "as the table's owner and with the same variables, run `" + command + "`"
	if len(denied) > 0 {
		what := fmt.Sprintf("OUTBOX_AFTER_PUBLISH=%s needs a privilege on %s that role %s lacks", c.DB.Table.Mode, strings.Join(denied[:min(len(denied), 10)], ", "), role)
		if !c.DB.Table.Several() {
			return &fault.Error{What: what, Remedy: remedy, Shell: command}
		}
		c.warnOfPrivilege(what, remedy)
	}
	missing, err := findHousekeepingGrants(ctx, conn, tables[0], uses)
	if len(missing) > 0 {
		c.warnOfPrivilege("OUTBOX_RETENTION or OUTBOX_RETRY_ATTEMPTS needs "+strings.Join(missing, "; "), remedy)
	}
	return err
}

func (c *Conns) warnOfPrivilege(reason, remedy string) {
	c.Report.Log.Warn("a setting needs a privilege that the role lacks", "reason", reason, "remedy", remedy)
}

// findUnwritable returns the current role, and the tables whose published rows that role isn't allowed to mark or delete.
// Deleting needs the UPDATE privilege, too, because the relay locks the rows first.
func findUnwritable(ctx context.Context, conn *pgx.Conn, tables []outbox.Table) (role string, denied []string, err error) {
	var oids []uint32
	var columns []string
	for _, t := range tables {
		if t.Mode != outbox.Keep {
			oids = append(oids, t.Layout.OID)
		}
	}
	for _, a := range tables[0].Mapping().Assignments("published") {
		columns = append(columns, a.Column)
	}
	err = conn.QueryRow(ctx, `select current_user, array(select relid::regclass::text from unnest($1::oid[]) as relid
		where not has_any_column_privilege(relid, 'SELECT') or not has_any_column_privilege(relid, 'UPDATE') or $2 and not has_table_privilege(relid, 'DELETE')
			or exists (select from pg_catalog.pg_attribute where attrelid = relid and attname = any ($3::name[]) and not has_column_privilege(relid, attnum, 'UPDATE')))`,
		oids, tables[0].Mode == outbox.Delete, columns).Scan(&role, &denied)
	return role, denied, fault.Wrap(err, "read the role's privileges")
}

// findHousekeepingGrants returns the grants that the role lacks for retention and automatic retries. It leaves out grants that
// publishing needs as well.
func findHousekeepingGrants(ctx context.Context, conn *pgx.Conn, table outbox.Table, uses outbox.Uses) ([]string, error) {
	if uses == (outbox.Uses{}) {
		return nil, nil
	}
	missing, _, err := table.MissingGrants(ctx, conn, uses)
	if err != nil || len(missing) == 0 {
		return nil, err
	}
	others, _, err := table.MissingGrants(ctx, conn, outbox.Uses{})
	return slices.DeleteFunc(missing, func(grant string) bool { return slices.Contains(others, grant) }), err
}
