package endpoints

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/dsn"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/message"
)

// Config says where both servers are, and which outbox and stream the relay uses there.
type Config struct {
	Postgres func() (string, error)               // returns the URL
	Dial     pgconn.DialFunc                      // nil: replication.Dial
	Table    outbox.Table                         // as configured
	Sink     func(replication.System) sink.Config // gets the Postgres cluster that owns the stream
	Backfill bool                                 // rows that the slot doesn't deliver are published from the table
	// LeavesOldRows says that the rows from before the first start are not wanted. A relay that follows rows can't leave any out.
	LeavesOldRows bool
	// PublishPending lets the first session that follows rows sweep up the rows that were pending before.
	PublishPending bool
	// Backends gets each connection that is opened with this configuration. It may be nil.
	Backends *Backends
	Source   Source
}

// Source is the value of OUTBOX_SOURCE.
type Source struct {
	// Template is the value in use.
	Template string
	// Quoted is the value as it was given, if it had enclosing quotes that can also be part of a source. Otherwise it is empty.
	Quoted string
	// Table is the relay's only table. It is nil if there are several, since each message then has the source of its own.
	Table *event.TableName
}

// Expand fills in the placeholders that all messages share.
func (s Source) Expand(names provenance.SourceNames) string {
	source := strings.NewReplacer("{database}", names.Database, "{slot}", names.Slot).Replace(s.Template)
	if s.Table == nil {
		return source
	}
	return message.SourceOf(*s.Table, source)
}

// connConfig returns how to connect to Postgres. It asks for the URL again each time, since a password can be
// rotated while the relay runs.
func (c Config) connConfig() (*pgx.ConnConfig, error) {
	url, err := c.Postgres()
	if err != nil {
		return nil, &errclass.ConfigError{Err: err}
	}
	config, err := dsn.Parse(url)
	if err != nil {
		return nil, &errclass.ConfigError{Err: fmt.Errorf("OUTBOX_POSTGRES_URL %w", err)}
	}
	if config.DialFunc = c.Dial; c.Dial == nil {
		config.DialFunc = replication.Dial
	}
	return config, nil
}

// SQLConfig returns the configuration of an SQL connection. It pins every setting that the relay's
// statements rely on, whatever the defaults of the role and the database are. application is the name that
// pg_stat_activity shows. settings are additional ones that are set once the connection is open, so that a
// connection pooler doesn't have to know them.
//
// Each statement is planned for the batch that it gets. Without force_custom_plan, Postgres may switch to a
// generic plan from the sixth execution on, and that plan expects a batch of ten rows
// (src/backend/utils/cache/plancache.c, choose_custom_plan).
func (c Config) SQLConfig(application string, settings map[string]string) (*pgx.ConnConfig, error) {
	config, err := c.connConfig()
	if err != nil {
		return nil, err
	}
	for name, value := range map[string]string{
		"application_name":              application,
		"lock_timeout":                  postgres.ShortLockWait,
		"default_transaction_isolation": "read committed",
		"synchronous_commit":            "on",
		"plan_cache_mode":               "force_custom_plan",
		"standard_conforming_strings":   "on",
		"client_min_messages":           "notice", // a commit that is only local is a warning
		"tcp_keepalives_idle":           "5", "tcp_keepalives_interval": "2", "tcp_keepalives_count": "3",
	} {
		config.RuntimeParams[name] = value
	}
	all := postgres.OutputSettings()
	all["jit"] = "off" // compiling takes far longer than our statements run
	maps.Copy(all, settings)
	first := config.AfterConnect
	config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		if err := first(ctx, conn); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, max(config.ConnectTimeout, postgres.ConnectTimeout))
		defer cancel()
		if err := postgres.Set(ctx, conn, all); err != nil {
			return err
		}
		c.Backends.add(application, conn)
		return nil
	}
	return config, nil
}

// ExplainConnect adds the remedy to a failure to connect to Postgres. All commands use it, so the same
// cause always has the same text.
func ExplainConnect(err error) error {
	f := &fault.Error{What: "connect to Postgres: " + describeAttempts(err), Cause: err}
	var pgErr *pgconn.PgError
	errors.As(err, &pgErr)
	switch class := errclass.Of(err); {
	case class.Is(errclass.LoginUnsupported):
		f.What = "connect to Postgres: it asks for a login method that the relay doesn't support: " + describeAttempts(err)
		f.Remedy = fault.AllowSupportedLogin
	case class.Is(errclass.LoginRefused):
		f.Remedy = "check user and password in OUTBOX_POSTGRES_URL, and pg_hba.conf"
	case errors.As(err, new(x509.HostnameError)):
		f.Remedy = "the host in OUTBOX_POSTGRES_URL must be one that the server's certificate names. Without sslrootcert, even sslmode=verify-ca checks the host; " +
			"to check only the CA, set sslrootcert to the file of the CA that has signed that certificate"
	case class.Is(errclass.ServerUntrusted):
		f.Remedy = "check sslmode, sslrootcert and the host in OUTBOX_POSTGRES_URL"
	case class.Is(errclass.CertificateRefused):
		f.Remedy = "check sslcert and sslkey in OUTBOX_POSTGRES_URL, and ssl_ca_file on the server"
	case class.Is(errclass.Insecure):
		f.Remedy = "set ssl on the server, or check sslmode, channel_binding and sslcertmode in OUTBOX_POSTGRES_URL"
	case errors.Is(err, postgres.ErrSharedSession), pgErr != nil && pgErr.Code == pgerrcode.ProtocolViolation:
		f.Remedy = fault.AvoidPooler
	case pgErr == nil, pgErr.Code == pgerrcode.CannotConnectNow:
		f.Remedy = fault.CheckPostgresRuns
	case pgErr.Code == pgerrcode.InvalidCatalogName:
		f.Remedy = "correct OUTBOX_POSTGRES_URL, or create the database"
	case postgres.IsCatalogDenied(err):
		f.Remedy = "grant the role access to that catalog"
	case class.Is(errclass.PermissionDenied):
		f.Remedy, f.SQL = connectGrantHint(err, pgErr)
	case pgErr.Code == pgerrcode.TooManyConnections:
		f.Remedy = "if the error names a role or database, raise its CONNECTION LIMIT; " +
			"otherwise raise max_wal_senders or max_connections and restart Postgres, or close connections that use them"
	}
	return f
}

// describeAttempts returns the text of a failure to connect. The driver lists its attempts in the order in which it made them, and
// by default the first only finds that the server has no TLS. So if Postgres has refused a login, the text begins with that.
func describeAttempts(err error) string {
	connect, isConnectError := errors.AsType[*pgconn.ConnectError](err)
	if !isConnectError {
		return fault.Text(err)
	}
	refusals, outages := errclass.SplitAttempts(connect)
	if len(refusals) == 0 {
		lines := slices.Compact(strings.Split(fault.Text(err), "\n\t")) // a heading, and then a line for each attempt
		return strings.TrimSpace(lines[0] + " " + strings.Join(lines[1:], "; "))
	}
	var texts []string
	for _, attempt := range slices.Concat(refusals, outages) {
		where, reason, _ := strings.Cut(attempt.Error(), ": ") // an address, or a step after the login
		if pgErr, isFromPostgres := errors.AsType[*pgconn.PgError](attempt); isFromPostgres {
			reason = fault.Text(pgErr)
		}
		texts = append(texts, reason+", at "+where)
	}
	return strings.Join(slices.Compact(texts), "; ")
}

// connectGrantHint returns how to grant the privilege that the role lacks for a connection: CONNECT on the
// database, or REPLICATION. Amazon RDS grants the latter by membership in a role of its own, so
// the relay can't check it in advance; only the server's refusal shows it.
func connectGrantHint(err error, refused *pgconn.PgError) (remedy, sql string) {
	var connect *pgconn.ConnectError
	if !errors.As(err, &connect) {
		return "", ""
	}
	role := pgx.Identifier{connect.Config.User}.Sanitize()
	if refused.Routine == "CheckMyDatabase" {
		sql = "GRANT CONNECT ON DATABASE " + pgx.Identifier{connect.Config.Database}.Sanitize() + " TO " + role
		return "as the database's owner, allow the role to connect: " + sql, sql
	}
	sql = "ALTER ROLE " + role + " REPLICATION"
	return "connect as a role that only the relay uses, since it can then read all changes; " +
		"as a superuser, give the role the right to replicate: " + sql + " (Amazon RDS: GRANT rds_replication TO " + role + ")", sql
}
