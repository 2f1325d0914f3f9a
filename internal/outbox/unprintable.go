package outbox

import (
	"context"
	"errors"
	"fmt"
	"maps"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
)

// Unprintable reports whether Postgres failed to print a value: text that does not convert to UTF-8, bytea
// whose hex is larger than a gigabyte, or what an output function refuses. The error ends the whole
// statement, or the walsender, and names no row. Other rows can still be sent.
// Source: https://www.postgresql.org/docs/current/errcodes-appendix.html; what is larger than a gigabyte
// fails in src/backend/utils/mmgr/mcxt.c, or as 54000 in src/common/stringinfo.c.
func Unprintable(err error) bool {
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) {
		return false
	}
	return postgres.InClass(pgErr.Code, pgerrcode.DataException, pgerrcode.ProgramLimitExceeded) || pgErr.Code == pgerrcode.DataCorrupted ||
		pgErr.Code == pgerrcode.InternalError && pgErr.File == "mcxt.c"
}

// rowsApart is Rows for ids of which one row seems to be unprintable. It reads each half by
// itself, down to the row that is at fault.
func (t Table) rowsApart(ctx context.Context, conn *pgx.Conn, ids []string) (map[string]*mapping.Row, error) {
	if len(ids) == 1 {
		byID := map[string]*mapping.Row{}
		err := postgres.ConfirmFailure(Unprintable, func() error { return t.scanRows(ctx, conn, ids, byID) })
		if !Unprintable(err) {
			return byID, err
		}
		row, err := t.unprintable(ctx, conn, ids[0], err)
		if row != nil {
			byID[ids[0]] = row
		}
		return byID, err
	}
	half := len(ids) / 2
	byID, err := t.Rows(ctx, conn, ids[:half])
	if err != nil {
		return nil, err
	}
	second, err := t.Rows(ctx, conn, ids[half:])
	maps.Copy(byID, second)
	return byID, err
}

// unprintable reads only the status of a row that Postgres can't print; cause says why. It returns nil if the row is missing,
// or if the id is invalid in the database's encoding.
func (t Table) unprintable(ctx context.Context, conn *pgx.Conn, id string, cause error) (*mapping.Row, error) {
	var pgErr *pgconn.PgError
	errors.As(cause, &pgErr)
	row := &mapping.Row{Unprintable: fmt.Sprintf("Postgres can't send the row: %s (SQLSTATE %s)", quote.Cut(pgErr.Message), pgErr.Code)}
	row.Event.ID = []byte(id)
	var xmin pgtype.Uint32
	found := false
	err := t.lookUp(ctx, conn, []string{id}, t.Mapping().State()+"::text as status, "+t.Mapping().Xmin(), func(r pgx.CollectableRow) (string, error) {
		found = true
		return id, r.Scan(&row.Event.Status, &xmin)
	})
	row.Event.RowVersion.Xmin = xmin.Uint32
	switch {
	case err != nil && !postgres.IsInvalidValue(err):
		return nil, fmt.Errorf("read row %s of %s: %w", quote.Cut(id), t, err)
	case !found:
		return nil, nil
	}
	return row, nil
}

// unprintableID is the fault of a pending row whose id can't be sent, so that the backlog can't list it.
// The statement in it finds the row by its bytes.
func (t Table) unprintableID(cause error) error {
	id := t.ID("e")
	find := fmt.Sprintf("SELECT ctid, convert_to(%[1]s, getdatabaseencoding()) FROM %[2]s e WHERE %[3]s = 'pending' AND %[1]s ~ '[^[:ascii:]]'", id, t, t.Mapping().Marker())
	return &fault.Error{What: fmt.Sprintf("Postgres can't send the id of a pending row of %s: %s", t, cause), Cause: cause,
		Remedy: "give the row another id; find the row with " + find, SQL: find}
}

// escaped is a text expression in a form that Postgres can always send: each byte that is not ASCII as \
// and three octal digits.
func escaped(expression string) string {
	return "pg_catalog.encode(pg_catalog.convert_to(" + expression + ", pg_catalog.getdatabaseencoding()), 'escape')"
}

func plain(expression string) string { return expression }

// shown runs a query whose result people read: with text as it is, or again with text escaped where
// Postgres can't send that. read gets the function to wrap each text expression in.
func shown[T any](read func(text func(expression string) string) (T, error)) (T, error) {
	got, err := read(plain)
	if Unprintable(err) {
		return read(escaped)
	}
	return got, err
}
