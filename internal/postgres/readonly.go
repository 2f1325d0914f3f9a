package postgres

import "context"

// IsReadOnlyByDefault reports whether the server, the database or the role turns default_transaction_read_only on,
// even if the session has turned it off since.
func IsReadOnlyByDefault(ctx context.Context, on Queryer) (bool, error) {
	return Value[bool](ctx, on, `select reset_val::boolean from pg_catalog.pg_settings where name = 'default_transaction_read_only'`)
}
