package postgres

import (
	"errors"
	"regexp"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
)

// triggerFrame matches a function without arguments, as that of a trigger is, in the context of an error. Only its signature is
// not translated.
var triggerFrame = regexp.MustCompile(`PL/pgSQL.*?((?:"(?:[^"]|"")+"|[\w$]+)\.("(?:[^"]|"")+"|[\w$]+)\(\))`)

// ExplainPinnedPath returns the remedy if a trigger's function hasn't found a name, as happens under our search_path if the name lacks
// its schema. Otherwise it is empty.
func ExplainPinnedPath(err error) string {
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) || !HasCode(err, pgerrcode.UndefinedTable, pgerrcode.UndefinedFunction, pgerrcode.UndefinedObject) {
		return ""
	}
	var function string
	for _, frame := range triggerFrame.FindAllStringSubmatch(pgErr.Where, -1) { // the last is the outermost, whose setting the others inherit
		if !strings.HasPrefix(strings.TrimPrefix(frame[2], `"`), "outbox_") {
			function = frame[1]
		}
	}
	if function == "" {
		return ""
	}
	return "outbox-relay searches only pg_catalog, so a trigger that leaves out a schema needs its own path. " +
		"As the owner of that function, and in a session with the application's search_path, run ALTER FUNCTION " + function + " SET search_path FROM CURRENT"
}
