package postgres

import (
	"context"
	"fmt"
	"strings"
	"sync"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres/charset"
)

// This file reads the table of a multibyte encoding from Postgres, so that the relay converts text exactly as the server does.

// loadedCharsets has the charset.Charset of each encoding whose table this process has read, by name.
var loadedCharsets sync.Map

// LoadCharset returns the database's encoding. A multibyte encoding has no table if the role may not use PL/pgSQL: Postgres converts then.
func LoadCharset(ctx context.Context, conn *pgx.Conn) (charset.Charset, error) {
	text := charset.Of(conn.PgConn().ParameterStatus("server_encoding"))
	if !strings.HasPrefix(text.Name, "EUC_") {
		return text, nil
	}
	if known, ok := loadedCharsets.Load(text.Name); ok {
		return known.(charset.Charset), nil
	}
	table, err := readCharsetTable(ctx, conn)
	switch {
	case HasCode(err, pgerrcode.InsufficientPrivilege):
		return text, nil
	case err != nil:
		return text, fmt.Errorf("read the characters of encoding %s: %w", text.Name, err)
	}
	text = text.WithTable(table)
	loadedCharsets.Store(text.Name, text)
	return text, nil
}

// findCharacters tries every byte sequence of the EUC family, and leaves those that convert in a setting of the transaction. Only an
// error shows that one doesn't. Source: the verifiers in src/common/wchar.c.
const findCharacters = `do $$
declare
	code  bytea;
	codes bytea[];
begin
	for code in
		with byte as (select to_hex(n) as hex from generate_series(161, 254) as n),
			shift as (select '' as hex union all select '8f' where getdatabaseencoding() like 'EUC_J%'
				union all select '8e' || to_hex(n) from generate_series(161, 167) as n where getdatabaseencoding() = 'EUC_TW')
		select decode(shift.hex || a.hex || b.hex, 'hex') from shift, byte as a, byte as b
		union all select decode('8e' || hex, 'hex') from byte
	loop
		begin
			if convert(code, getdatabaseencoding(), 'UTF8') is not null then
				codes := array_append(codes, code);
			end if;
		exception when data_exception then
			null;
		end;
	end loop;
	perform set_config('outbox_relay.characters', codes::text, true);
end $$`

func readCharsetTable(ctx context.Context, conn *pgx.Conn) (map[string]string, error) {
	table := map[string]string{}
	batch := &pgx.Batch{} // runs as one transaction
	batch.Queue(findCharacters)
	batch.Queue(`select code, convert(code, getdatabaseencoding(), 'UTF8')
		from unnest((select current_setting('outbox_relay.characters')::bytea[])) as code`).Query(func(rows pgx.Rows) error {
		var code, text []byte
		_, err := pgx.ForEachRow(rows, []any{&code, &text}, func() error {
			table[string(code)] = string(text)
			return nil
		})
		return err
	})
	return table, conn.SendBatch(ctx, batch).Close()
}
