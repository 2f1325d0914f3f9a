package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// ErrSharedSession says that a setting was not changed, because other clients would have inherited it.
var ErrSharedSession = errors.New("a connection pooler answers instead of the server, and lends its sessions to others")

// ConnectTimeout bounds connecting to one host if the URL doesn't.
const ConnectTimeout = 10 * time.Second

// sharedKey marks a connection in its custom data.
const sharedKey = "outbox-relay: shared session"

// NoteSharing finds out whether the session of a new connection is its own. It must have begun with a search_path. A proxy that passes
// that on has opened the session for it. One that doesn't, and gives another process id than the server's, lends sessions.
func NoteSharing(ctx context.Context, conn *pgconn.PgConn) error {
	results, err := conn.Exec(ctx, `select pg_catalog.pg_backend_pid() from pg_catalog.pg_settings where name = 'search_path' and source <> 'client'`).ReadAll()
	if err != nil {
		return err
	}
	rows := results[0].Rows
	conn.CustomData()[sharedKey] = len(rows) > 0 && string(rows[0][0]) != strconv.FormatUint(uint64(conn.PID()), 10)
	return nil
}

// Set changes settings of the session, and passes over those that the server doesn't know. It changes none in a shared session:
// there, the error is ErrSharedSession if one has another value. Names and values must need no quoting.
func Set(ctx context.Context, conn *pgconn.PgConn, settings map[string]string) error {
	var rows []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		rows = append(rows, fmt.Sprintf("('%s', '%s')", name, settings[name]))
	}
	known := ` from (values ` + strings.Join(rows, ", ") + `) as s(name, value) where pg_catalog.current_setting(name, true) is not null`
	if conn.CustomData()[sharedKey] != true {
		return conn.Exec(ctx, `select pg_catalog.set_config(name, value, false)`+known).Close()
	}
	results, err := conn.Exec(ctx, `select name`+known+` and pg_catalog.current_setting(name) not in (value, 'Etc/' || value) limit 1`).ReadAll()
	if err == nil && len(results[0].Rows) > 0 {
		err = fmt.Errorf("%w: they would inherit our %s", ErrSharedSession, results[0].Rows[0][0])
	}
	return err
}
