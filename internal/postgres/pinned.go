package postgres

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
)

// triggerFrame matches a function without arguments, as that of a trigger is, in the context of an error. Only its signature is
// not translated.
var triggerFrame = regexp.MustCompile(`PL/pgSQL.*?(("(?:[^"]|"")+"|[\w$]+)\.("(?:[^"]|"")+"|[\w$]+)\(\))`)

// ExplainPinnedPath returns the remedy if a trigger's function hasn't found a name, as happens under our search_path if the name lacks
// its schema. Otherwise it is empty.
func ExplainPinnedPath(err error) string {
	var pgErr *pgconn.PgError
	if !errors.As(err, &pgErr) || !HasCode(err, pgerrcode.UndefinedTable, pgerrcode.UndefinedFunction, pgerrcode.UndefinedObject) {
		return ""
	}
	var function, path string
	for _, frame := range triggerFrame.FindAllStringSubmatch(pgErr.Where, -1) { // the last is the outermost, whose setting the others inherit
		if !strings.HasPrefix(strings.TrimPrefix(frame[3], `"`), "outbox_") {
			function, path = frame[1], frame[2]
		}
	}
	if function == "" {
		return ""
	}
	if path != "public" {
		path += ", public"
	}
	return fmt.Sprintf("outbox-relay searches only pg_catalog, so a trigger that leaves out a schema needs its own path: ALTER FUNCTION %s SET search_path = %s, pg_temp", function, path)
}
