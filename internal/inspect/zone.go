package inspect

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
)

// ReadDatabaseZone returns the time zone with which sessions of this role begin. The connection must not have set its own as a parameter.
func ReadDatabaseZone(ctx context.Context, conn *pgx.Conn) (string, error) {
	zone, err := postgres.Value[string](ctx, conn, `select reset_val from pg_catalog.pg_settings where name = 'TimeZone'`)
	return zone, fault.Wrap(err, "read the database's time zone")
}

// CheckZone reports a timestamp that the relay uses, and whose default writes the time of another zone than the configured one.
// session is the database's zone.
func CheckZone(ctx context.Context, conn postgres.Queryer, t outbox.Table, session string) error {
	var column, value string
	var found error
	configured := pgtime.ZoneName(t.Columns.Zone)
	rows, _ := conn.Query(ctx, `select attname::text, default_value from pg_catalog.pg_attribute a, lateral `+postgres.TypeOfColumn+` declared
		where attrelid = pg_catalog.to_regclass($1) and attname = any ($2::name[]) and base = 'timestamp'::regtype and default_value is not null`, t.String(), t.Columns.Required())
	_, err := pgx.ForEachRow(rows, []any{&column, &value}, func() error {
		written := pgtime.ZoneOfDefault(value, session)
		if zone, err := pgtime.LoadZone(written); written != "" && (err != nil || pgtime.ZoneName(zone) != configured) {
			found = &fault.Error{What: fmt.Sprintf("the default of column %s of table %s writes the time of %s, and the relay reads it as %s", postgres.Quote(column), t, written, configured),
				Remedy: "set OUTBOX_TIME_ZONE=" + quote.Shell(written) + ", unless the application writes times of " + configured + " there"}
		}
		return nil
	})
	if err != nil {
		return fault.Wrap(err, "read the defaults of %s", t)
	}
	return found
}
