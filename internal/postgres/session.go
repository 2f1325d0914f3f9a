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

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/base/quote"
)

// ErrSharedSession says that a setting was not changed, because other clients would have inherited it.
var ErrSharedSession = errors.New("a connection pooler answers instead of the server, and lends its sessions to others")

// ConnectTimeout bounds connecting to one host if the URL doesn't. Otherwise a silent server would keep the relay from the next host.
const ConnectTimeout = 10 * time.Second

// ApplicationPrefix begins the application_name of every connection of this program.
const ApplicationPrefix = "outbox-relay"

// sessionKey is the key of the Session in a connection's custom data.
const sessionKey = "outbox-relay: session"

// allSettings is a FROM item for the session's settings. Unlike pg_settings, it works where a service withholds that view.
const allSettings = `pg_catalog.pg_show_all_settings()`

// Session describes the server's end of a connection.
type Session struct {
	// PID is pg_backend_pid(). A proxy can tell the client another process id.
	PID string
	// SeenAt is a time at which that process existed, in seconds since 1970 by the server's clock.
	SeenAt string
	// IsOwn is true if the session serves only this connection.
	IsOwn bool
}

// SessionOf returns the result of PrepareSession, or the zero value if that wasn't called.
func SessionOf(conn *pgconn.PgConn) Session {
	session, _ := conn.CustomData()[sessionKey].(Session)
	return session
}

// PrepareSession finds out whether the session of a new connection is its own. If it is, and a proxy may have dropped the
// connection's startup parameters, PrepareSession sets them. It changes nothing in a session that a pooler lends to others.
func PrepareSession(ctx context.Context, conn *pgconn.PgConn, parameters map[string]string) error {
	row, err := queryRow(ctx, conn, `select pg_catalog.pg_backend_pid(), extract(epoch from pg_catalog.now()), pg_catalog.current_setting('search_path')`)
	if err != nil {
		return err
	}
	session := Session{PID: string(row[0]), SeenAt: string(row[1])}
	hasRealPID := session.PID == strconv.FormatUint(uint64(conn.PID()), 10)
	session.IsOwn = hasRealPID
	if !hasRealPID {
		if session.IsOwn, err = wasOpenedForUs(ctx, conn, parameters); err != nil {
			return err
		}
	}
	conn.CustomData()[sessionKey] = session
	hasParameters := hasRealPID && string(row[2]) == parameters["search_path"]
	if hasParameters || !session.IsOwn {
		return nil
	}
	return setParameters(ctx, conn, parameters)
}

// wasOpenedForUs reports whether a proxy has opened the session for this connection. The proof is that the session has begun with
// an application_name that only this program uses. A pooler opens its sessions for no client in particular, and sets a client's
// name later. Other parameters prove nothing: a pooler can open all its sessions with them.
func wasOpenedForUs(ctx context.Context, conn *pgconn.PgConn, parameters map[string]string) (bool, error) {
	if parameters["replication"] != "" {
		// Only a walsender knows this command, and no pooler lends one.
		return true, conn.Exec(ctx, `IDENTIFY_SYSTEM`).Close()
	}
	name := parameters["application_name"]
	if !strings.HasPrefix(name, ApplicationPrefix) {
		return false, nil
	}
	// A proxy may add the client's address to the name.
	row, err := queryRow(ctx, conn, `select exists (select from `+allSettings+`
		where name = 'application_name' and source = 'client' and pg_catalog.strpos(setting, `+quote.Literal(name)+`) > 0)`)
	return err == nil && string(row[0]) == "t", err
}

// setParameters sets the startup parameters, except those that are no settings, or that only the start of a session can set.
func setParameters(ctx context.Context, conn *pgconn.PgConn, parameters map[string]string) error {
	return conn.Exec(ctx, `select pg_catalog.set_config(name, value, false) from `+listSettings(parameters)+`
		where name not in ('options', 'replication') and name not in (select name from `+allSettings+`
			where context in ('backend', 'superuser-backend') or source = 'override')`).Close()
}

// listSettings returns a FROM item with the columns name and value.
func listSettings(settings map[string]string) string {
	var rows []string
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		rows = append(rows, "("+quote.Literal(name)+", "+quote.Literal(settings[name])+")")
	}
	return `(values ` + strings.Join(rows, ", ") + `) as s(name, value)`
}

// queryRow returns the only row of a query. It uses the simple protocol, which a walsender speaks, too.
func queryRow(ctx context.Context, conn *pgconn.PgConn, sql string) ([][]byte, error) {
	results, err := conn.Exec(ctx, sql).ReadAll()
	if err != nil {
		return nil, err
	}
	if len(results) == 0 || len(results[0].Rows) == 0 {
		return nil, pgx.ErrNoRows
	}
	return results[0].Rows[0], nil
}

// Set changes settings of the session, and passes over those that the server doesn't know. It changes none in a shared session:
// there, the error is ErrSharedSession if one has another value.
func Set(ctx context.Context, conn *pgconn.PgConn, settings map[string]string) error {
	known := ` from ` + listSettings(settings) + ` where pg_catalog.current_setting(name, true) is not null`
	if session := SessionOf(conn); session.IsOwn || session == (Session{}) {
		return conn.Exec(ctx, `select pg_catalog.set_config(name, value, false)`+known).Close()
	}
	results, err := conn.Exec(ctx, `select name`+known+` and pg_catalog.current_setting(name) not in (value, 'Etc/' || value) limit 1`).ReadAll()
	if err == nil && len(results[0].Rows) > 0 {
		err = fmt.Errorf("%w: they would inherit the relay's %s", ErrSharedSession, results[0].Rows[0][0])
	}
	return err
}
