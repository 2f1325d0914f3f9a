// Package dsn reads OUTBOX_POSTGRES_URL. It is the only place that parses it, so that every command takes
// and refuses the same, with the same messages. It promises that no error shows a part of the password.
// dsn.go parses the string and checks its parameters; stray.go finds parts of a password that were taken
// for something else.
package dsn

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/postgres"
)

// ErrAttributes says that a server is not what target_session_attrs asks for, such as a primary. It can
// become that, so waiting can help.
var ErrAttributes = errors.New("the server doesn't match target_session_attrs in OUTBOX_POSTGRES_URL")

// Parse reads a URL or a keyword/value string. In what it returns, RuntimeParams has settings of Postgres
// only, each under the name that Postgres gives it, and client_encoding is UTF8, so that text arrives in
// UTF-8 whatever the encoding of the database. A session lasts as long as it is needed: the timeouts of the role
// and the database don't end it, nor its statements.
//
// Parameters that the caller adds to the result also take effect behind a proxy that drops them. After changing those of a copy,
// call postgres.PrepareSession on the connection.
//
// An error is to be read after the variable's name. It says what is wrong as far as that shows nothing of
// the password. pgx blanks the password in its errors, but only by best effort: of one with an unescaped
// space, slash or quote a part stays.
func Parse(s string) (*pgx.ConnConfig, error) {
	s, err := translateDialect(s)
	if err != nil {
		return nil, err
	}
	if strayCredentials(s) {
		return nil, errors.New("has an @ outside the user information, so part of the password may be taken for the host, the database or a parameter: write special characters as %XX (@ as %40, / as %2F)")
	}
	// pgx takes these out of RuntimeParams; pgconn, which it builds on, leaves them in.
	base, err := pgconn.ParseConfig(s)
	if err != nil {
		return nil, unusable(s, err)
	}
	if hasMisplacedPassword(base) {
		return nil, errors.New("has password= inside another value, where errors would show it: in a URL, write ? before the first parameter and & before the others; in host=… dbname=…, leave no value empty")
	}
	settings, err := check(s, base.RuntimeParams)
	if err != nil {
		return nil, err
	}
	config, err := pgx.ParseConfig(s)
	if err != nil {
		return nil, unusable(s, err)
	}
	settings["client_encoding"] = "UTF8"   // otherwise text is in the database's encoding
	settings["search_path"] = "pg_catalog" // in any other schema, others may be able to create functions
	for _, timeout := range []string{"statement_timeout", "idle_session_timeout", "idle_in_transaction_session_timeout"} {
		settings[timeout] = "0"
	}
	config.RuntimeParams = settings
	config.ConnectTimeout = cmp.Or(config.ConnectTimeout, postgres.ConnectTimeout)
	config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		// A pooler can accept the login, and then have no server for the first statement.
		ctx, cancel := context.WithTimeout(ctx, max(config.ConnectTimeout, postgres.ConnectTimeout))
		defer cancel()
		return prepareSession(ctx, conn, config.RuntimeParams)
	}
	nameAttributes(config)
	return config, nil
}

// prepareSession overrides the defaults that can't be set at the start of a session.
//
// Managed services turn default_transaction_read_only on when the disk is full, and only a relay that writes its
// checkpoint frees WAL. This runs after the check of target_session_attrs, which so still sees the default. A
// connection that has asked to be read-only stays so.
func prepareSession(ctx context.Context, conn *pgconn.PgConn, parameters map[string]string) error {
	if err := postgres.PrepareSession(ctx, conn, parameters); err != nil {
		return err
	}
	// In options, Postgres ignores the case of a name, and reads a dash as an underscore.
	options := strings.ReplaceAll(strings.ToLower(parameters["options"]), "-", "_")
	settings := map[string]string{"quote_all_identifiers": "off"} // our queries compare the names that Postgres prints
	if parameters[readOnly] == "" && !strings.Contains(options, readOnly) {
		settings[readOnly] = "off"
	}
	if err := postgres.Set(ctx, conn, settings); err != nil {
		return err
	}
	return postgres.NoTransactionTimeout(ctx, conn)
}

// unusable is the error about a string that pgx can't parse. It repeats what pgx says only where that
// quotes nothing of the string.
func unusable(s string, err error) error {
	problem := "is not a usable connection string"
	_, detail, found := strings.Cut(err.Error(), "`: ")
	if found && !strings.ContainsAny(detail, "`\"") && !echoes(detail, s) {
		problem += ": " + detail
	}
	return errors.New(problem + "; write postgres://user:password@host:5432/database, with special characters as %XX, or host=… dbname=…, with single quotes around a value that has spaces")
}

// ignored are parameters of libpq that the relay can accept and leave out: they ask for what it does
// anyway, or for what makes no difference to it. Those that ask for more security than the connection would
// then have (gssencmode=require, sslcrl, requirepeer and others) are not among them.
// Source: https://www.postgresql.org/docs/18/libpq-connect.html#LIBPQ-PARAMKEYWORDS
var ignored = []string{
	"fallback_application_name", "gssdelegation", "gssencmode", "gsslib", "keepalives", "keepalives_count", "keepalives_idle",
	"keepalives_interval", "load_balance_hosts", "replication", "sslcompression", "tcp_user_timeout",
}

// others are parameters of ORMs, drivers and poolers, and those of libpq that can't be obeyed, each with
// what to do instead; empty: take it out. Their names are public, so an error shows them even where they
// might be a part of the password.
var others = map[string]string{
	"connection_limit": "", "default_query_exec_mode": "", "description_cache_capacity": "", "pgbouncer": "", "pool_max_conns": "",
	"pool_min_conns": "", "pool_size": "", "pool_timeout": "", "prepared_statements": "", "socket_timeout": "",
	"statement_cache_capacity": "", "statement_cache_size": "",
	"currentSchema": "name the schema in OUTBOX_TABLE", "schema": "name the schema in OUTBOX_TABLE",
	"gssencmode": "GSS encryption is not supported: use sslmode", "hostaddr": "write the address as the host",
	"sslaccept": "use sslmode", "requirepeer": "", "sslcrl": "", "sslcrldir": "", "ssl_min_protocol_version": "", "ssl_max_protocol_version": "",
}

// settingsText has the name of a setting on each line.
//
//go:embed settings.txt
var settingsText string

// settings are those of Postgres 15 to 19 that a session can begin with, by their names
// in lower case: Postgres does not mind their case.
var settings = func() map[string]string {
	names := map[string]string{"options": "options"}
	for name := range strings.FieldsSeq(settingsText) {
		names[strings.ToLower(name)] = name
	}
	return names
}()

// custom matches the names of settings that an extension or the application defines. They have a dot.
var custom = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_$]*(\.[A-Za-z_][A-Za-z0-9_$]*)+$`)

// check returns the settings of Postgres among the parameters of s. A parameter that is neither a setting
// nor harmless is an error: the server would refuse the connection for it, with a message that repeats it.
func check(s string, parameters map[string]string) (map[string]string, error) {
	kept := map[string]string{}
	for name, value := range parameters {
		setting, known := settings[strings.ToLower(name)]
		switch {
		case known:
			kept[setting] = value
		case custom.MatchString(name):
			kept[name] = value
		case slices.Contains(ignored, name) && !(name == "gssencmode" && value == "require"):
		default:
			return nil, unknown(s, name)
		}
	}
	return kept, nil
}

// unknown is the error about a parameter. A part of a password with special characters can be read as a
// parameter, so a name that may be one is not shown.
func unknown(s, name string) error {
	instead, public := others[name]
	switch {
	case instead != "":
		return fmt.Errorf("has parameter %s, which the relay can't use: remove it (%s)", name, instead)
	case public:
		return fmt.Errorf("has parameter %s, which the relay can't use: remove it", name)
	case echoes(name, s):
		return errors.New("has a parameter that is not a Postgres setting and may be part of the password, so it is not shown: remove it, or write special characters of the password as %XX in a URL, or put the password in single quotes in host=… dbname=…")
	}
	return fmt.Errorf("has parameter %s, which is not a setting of Postgres 15 to 19: remove it; pass a setting of a newer version in options (-c %s=…)", name, name)
}

// nameAttributes makes pgx's error about target_session_attrs an ErrAttributes, so that callers need not
// compare texts.
func nameAttributes(config *pgx.ConnConfig) {
	validate := config.ValidateConnect
	if validate == nil {
		return
	}
	config.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		err := validate(ctx, conn)
		if _, preferred := err.(*pgconn.NotPreferredError); err == nil || preferred {
			return err // the driver asks for this very type
		}
		if conn.ParameterStatus("default_transaction_read_only") == "on" && conn.ParameterStatus("in_hot_standby") == "off" {
			err = fmt.Errorf("%w (default_transaction_read_only is on: target_session_attrs=primary accepts that)", err)
		}
		return fmt.Errorf("%w: %w", ErrAttributes, err)
	}
}
