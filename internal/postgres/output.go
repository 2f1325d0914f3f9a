package postgres

import (
	"context"

	"github.com/jackc/pgx/v5"
)

// OutputSettings returns the settings on which the text of a value depends. Every session that reads events has them.
func OutputSettings() map[string]string {
	return map[string]string{"DateStyle": "ISO, MDY", "TimeZone": "UTC", "IntervalStyle": "postgres", "bytea_output": "hex", "extra_float_digits": "1"}
}

// ApplyOutputSettings sets them for the open transaction if there is one, and otherwise for the session. A pooler
// would refuse some of them as parameters of the connection.
func ApplyOutputSettings(ctx context.Context, conn *pgx.Conn) error {
	if conn.PgConn().TxStatus() == 'I' {
		return Set(ctx, conn.PgConn(), OutputSettings())
	}
	var names, values []string
	for name, value := range OutputSettings() {
		names = append(names, name)
		values = append(values, value)
	}
	_, err := conn.Exec(ctx, `select pg_catalog.set_config(name, value, true) from unnest($1::text[], $2::text[]) as s(name, value)`, names, values)
	return err
}
