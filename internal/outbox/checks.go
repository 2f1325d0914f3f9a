package outbox

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// CheckChildren refuses a table with tables that inherit from it without being partitions, such as a hypertable of
// TimescaleDB: a query of the table shows their rows, but its publication doesn't publish them.
func (t Table) CheckChildren(ctx context.Context, conn *pgx.Conn) error {
	var table, child string
	err := conn.QueryRow(ctx, `select given.name, i.inhrelid::pg_catalog.regclass::text from `+given+`
		join pg_catalog.pg_inherits i on i.inhparent = given.oid
		where (select c.relkind from pg_catalog.pg_class c where c.oid = given.oid) <> 'p' order by given.number, 2 limit 1`, names(t.All())).Scan(&table, &child)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("look for tables that inherit from %s: %w", t, err)
	}
	return &fault.Error{What: fmt.Sprintf("table %s inherits from %s: what is inserted there is not published", child, table),
		Remedy: "check OUTBOX_TABLE; partition the table instead (PARTITION BY), or, if no events are inserted there, end the inheritance (NO INHERIT)"}
}

// CheckPartitionKey refuses a table whose partition key has a column that the relay updates: the update
// could move a row into another partition, which is an insert, and the relay would publish the event again.
// The function that migrate makes decides it, for tables that have partitions, as far as that is known.
func (t Table) CheckPartitionKey(ctx context.Context, conn *pgx.Conn) error {
	tables := slices.DeleteFunc(t.All(), func(one Table) bool { return one.Layout.OID != 0 && !one.Layout.Partitioned })
	if len(tables) == 0 || t.Columns.AsIs { // see checkMarker
		return nil
	}
	_, err := conn.Exec(ctx, union(tables, func(_ int, one Table) string {
		return `select from ` + one.own("outbox_relay_check_partition_key") + `(pg_catalog.to_regclass(` + quote.Literal(one.String()) + `))`
	}), pgx.QueryExecModeDescribeExec)
	var pgErr *pgconn.PgError
	if errors.As(err, &pgErr) && pgErr.Code == pgerrcode.ObjectNotInPrerequisiteState && postgres.IsRaisedBy(err, "exec_stmt_raise") {
		return &fault.Error{What: pgErr.Message, Remedy: pgErr.Hint}
	}
	return fault.Wrap(err, "read how %s is partitioned", t)
}

// CheckRowSecurity refuses a role from which row level security hides rows: the relay would take a row that
// it does not see for deleted, or for published. The relay's sessions also have row_security off, so that
// Postgres refuses a statement from which a later policy would hide rows.
func (t Table) CheckRowSecurity(ctx context.Context, conn *pgx.Conn) error {
	var filtered []string
	var user string
	err := conn.QueryRow(ctx, `select current_user, array(select distinct c.oid::pg_catalog.regclass::text
		from unnest($1::text[]) as own(name), pg_catalog.pg_class c
		where c.oid = pg_catalog.to_regclass(own.name) and pg_catalog.row_security_active(c.oid) order by 1)`,
		append(t.requiredTables(), names(t.All())...)).Scan(&user, &filtered)
	switch {
	case err != nil:
		return fmt.Errorf("look for row level security of %s: %w", t, err)
	case len(filtered) == 0:
		return nil
	}
	f := &fault.Error{What: fmt.Sprintf("row level security of %s hides rows from role %s", strings.Join(filtered, ", "), user),
		Remedy: "connect as a role with BYPASSRLS that only the relay uses, " +
			"and grant it access with `outbox-relay migrate --grant-relay ROLE` as the table's owner; " +
			"never give that attribute to a role of the application, which would then see every tenant's rows"}
	if !postgres.IsApplicationRole(ctx, conn, t.String(), t.Publication) {
		f.SQL = "ALTER ROLE " + postgres.Quote(user) + " BYPASSRLS"
		f.Remedy = "the relay has to see every row: if only the relay uses this role, as a superuser, " + f.SQL
	}
	return f
}

// CheckRules refuses a table with a rule for what the relay does to its rows: outcomes are written by
// statements in WITH, where Postgres allows no rule. In pg_rewrite, ev_type is 2 for UPDATE and 4 for
// DELETE.
// Source: https://www.postgresql.org/docs/current/queries-with.html
func (t Table) CheckRules(ctx context.Context, conn *pgx.Conn) error {
	if t.Mapping().ReadOnly {
		return nil
	}
	var table, rule, event string
	err := conn.QueryRow(ctx, `select given.name, rulename, case ev_type when '2' then 'UPDATE' else 'DELETE' end
		from `+given+` join pg_catalog.pg_rewrite on ev_class = given.oid
		where ev_enabled <> 'D' and (ev_type = '2' or ev_type = '4' and $2) order by given.number, 2 limit 1`,
		names(t.All()), t.Mode == Delete).Scan(&table, &rule, &event)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("look for rules of %s: %w", t, err)
	}
	return &fault.Error{What: fmt.Sprintf("table %s has rule %s for %s, which prevents recording outcomes", table, postgres.Quote(rule), event),
		Remedy: "check OUTBOX_TABLE and OUTBOX_AFTER_PUBLISH; if they are right, replace the rule with a trigger that does the same"}
}

// CheckSubscriptions refuses a table, or a partition, into which a subscription inserts rows: they would come
// out of the slot, too, although the relay of their own database publishes them.
func (t Table) CheckSubscriptions(ctx context.Context, conn *pgx.Conn) error {
	// Some services revoke pg_subscription, so it is read only if a subscription has one of the tables.
	subscribed := ` from pg_catalog.pg_subscription_rel r, ` + given + ` where r.srrelid in ` + postgres.TableTree("given.oid")
	if exists, err := postgres.Value[bool](ctx, conn, `select exists (select`+subscribed+`)`, names(t.All())); !exists {
		return fault.Wrap(err, "look for subscriptions of %s", t)
	}
	var table, subscription string
	err := conn.QueryRow(ctx, `select name, subname from (select given.name, given.number, srsubid`+subscribed+`) as r
		join pg_catalog.pg_subscription s on s.oid = srsubid where subenabled order by number, subname limit 1`, names(t.All())).Scan(&table, &subscription)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return nil
	case err != nil:
		return fmt.Errorf("look for subscriptions of %s: %w", t, err)
	}
	return &fault.Error{What: fmt.Sprintf("subscription %s inserts rows into table %s: the relay would publish events that another database's relay publishes", postgres.Quote(subscription), table),
		Remedy: "check OUTBOX_POSTGRES_URL; if the outbox moves here, disable the subscription once nobody writes to the other database, and it has caught up"}
}
