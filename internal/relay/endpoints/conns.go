// Package endpoints connects to Postgres and NATS, checks that their setup supports the relay's guarantees, and explains their errors.
package endpoints

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/internal/relay/telemetry"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

// Conns holds a session's connections to Postgres and NATS, and information about both servers. The relay and `outbox-relay
// doctor` both use it, so they connect in the same way and run the same checks.
//
// Whoever opens the connections must close them. A Conns is not safe for concurrent use. After startup, each connection belongs
// to one component of the session.
type Conns struct {
	Config Config
	Report telemetry.Reporter

	// DB is the SQL connection. While a session runs, only the recording.Recorder uses it.
	DB *Database
	// Walsender is the replication connection, which reads from the slot.
	Walsender *replication.Conn
	// Server is set by CheckServer.
	Server Server
	// System identifies the Postgres server, as the replication connection reports it.
	System replication.System

	// Client is the connection to NATS. It outlives the session, and the supervisor closes it.
	Client *sink.Client
	// Stream is the stream's state from which a start or an adoption works. Only package startup sets it.
	Stream sink.Stream
	// Identity is that with which a session answers the relays of copies of its database. Only package startup sets it.
	Identity sink.Identity
}

// New returns a Conns whose connections are not open yet.
func New(config Config, report telemetry.Reporter) *Conns {
	return &Conns{Config: config, Report: report, DB: &Database{Table: config.Table}}
}

// Close closes both connections to Postgres, without confirming an LSN to the slot.
func (c *Conns) Close() {
	if c.Walsender != nil {
		c.Walsender.Close()
	}
	CloseSQL(c.DB.SQL)
}

// CloseSQL closes the connection within a second; conn may be nil. It uses a fresh context, so that it can close gracefully
// even if the session was cancelled.
func CloseSQL(conn *pgx.Conn) {
	if conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = conn.Close(ctx)
}

// InOrder runs the steps in order, up to the first error.
func InOrder(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// ConnectAs returns a function that opens the SQL connection with the given application_name. The connection's planner settings
// favor lookups by id. The function can be passed to InOrder.
func (c *Conns) ConnectAs(application string) func(context.Context) error {
	return func(ctx context.Context) error {
		config, err := c.Config.SQLConfig(application, outbox.LookupSettings())
		if err != nil {
			return err
		}
		return c.ConnectSQL(ctx, config)
	}
}

// ConnectSQL opens the SQL connection. It also sets c.DB.Store to a provisional checkpoint store. LoadTables replaces that
// store after reading the tables' details from the catalog.
func (c *Conns) ConnectSQL(ctx context.Context, config *pgx.ConnConfig) (err error) {
	config.OnNotice = func(_ *pgconn.PgConn, notice *pgconn.Notice) {
		if postgres.IsCancelledStandbyWait(notice) && c.DB.Store != nil {
			c.DB.Store.NotReplicated()
		}
	}
	if c.DB.SQL, err = pgx.ConnectConfig(ctx, config); err != nil {
		return ExplainConnect(err)
	}
	c.DB.Store = checkpoint.NewStore(c.DB.SQL, c.DB.Table)
	return nil
}

// CheckServer returns an error if Postgres is too old, is a standby, or doesn't have wal_level = logical.
func (c *Conns) CheckServer(ctx context.Context) error {
	server, err := ReadServer(ctx, c.DB.SQL)
	if err != nil {
		return err
	}
	c.Server = server
	return cmp.Or(server.CheckVersion(), server.CheckRecovery(), server.CheckWALLevel())
}

// NoteUnlogged handles outbox.ErrUnlogged by recording in the checkpoint that the slot has missed events. Inserts into an
// unlogged partition never reach the slot. Once the partition is set to LOGGED, the next start publishes the missed events from
// the table.
func (c *Conns) NoteUnlogged(ctx context.Context, err error) error {
	if !errors.Is(err, outbox.ErrUnlogged) {
		return err
	}
	return cmp.Or(c.DB.Store.NoteMissed(ctx), err)
}

// ConnectReplication opens the replication connection, and checks that it leads to the same server as the SQL connection.
func (c *Conns) ConnectReplication(ctx context.Context) error {
	config, err := c.Config.connConfig()
	if err != nil {
		return err
	}
	// Package replication doesn't give out its connection. The driver's last call of this hook has it.
	var opened *pgconn.PgConn
	validate := config.ValidateConnect
	config.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		opened = conn
		if validate == nil {
			return nil
		}
		return validate(ctx, conn)
	}
	conn, err := replication.Connect(ctx, &config.Config, config.DialFunc)
	if err != nil {
		return ExplainConnect(err)
	}
	c.Walsender = conn
	c.Config.Backends.add(postgres.WalsenderName, opened)
	if c.System, err = conn.Identify(ctx); err != nil {
		return err
	}
	return c.CheckSameServer(ctx, c.DB.SQL)
}

// CheckSameServer checks that the given SQL connection and the replication connection lead to the same server. They can differ
// if the URL names several hosts.
//
// The check compares server start times. System identifiers wouldn't do, since a standby shares its primary's identifier.
func (c *Conns) CheckSameServer(ctx context.Context, sql *pgx.Conn) error {
	var started string
	if err := sql.QueryRow(ctx, `select pg_catalog.pg_postmaster_start_time()::text`).Scan(&started); err != nil {
		return fmt.Errorf("identify server: %w", err)
	}
	if started != c.System.Started {
		return &fault.Error{What: errclass.ErrTwoServers.Error(), Cause: errclass.ErrTwoServers,
			Remedy: "name one host in OUTBOX_POSTGRES_URL, or add target_session_attrs=primary"}
	}
	return nil
}

// ConnectAgain opens an additional SQL connection to the session's server: see Config.SQLConfig. Safe for concurrent use.
func (c *Conns) ConnectAgain(ctx context.Context, application string, settings map[string]string) (*pgx.Conn, error) {
	config, err := c.Config.SQLConfig(application, settings)
	if err != nil {
		return nil, err
	}
	return c.ConnectAgainWith(ctx, config)
}

// ConnectAgainWith is ConnectAgain for a caller that has added to the result of Config.SQLConfig.
func (c *Conns) ConnectAgainWith(ctx context.Context, config *pgx.ConnConfig) (*pgx.Conn, error) {
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return nil, ExplainConnect(err)
	}
	if err := c.CheckSameServer(ctx, conn); err != nil {
		CloseSQL(conn)
		return nil, err
	}
	return conn, nil
}

// CheckSlot returns an error if the slot exists but no relay of this database can use it. A missing slot is fine: the relay
// creates it at startup.
func (c *Conns) CheckSlot(ctx context.Context) error {
	slot, err := replication.ReadSlot(ctx, c.DB.SQL, c.DB.Table.Slot)
	switch {
	case errors.Is(err, replication.ErrNoSlot):
		return nil
	case err != nil:
		return err
	}
	// Ask the server for the database's name, since the URL may omit it.
	database, err := postgres.Value[string](ctx, c.DB.SQL, `select pg_catalog.current_database()`)
	if err != nil {
		return fmt.Errorf("read slot %s: %w", slot.Name, err)
	}
	return slot.Check(database)
}

// OpenStream returns the stream's state from its leader, and leaves c.Stream alone. If the configuration allows it, a missing
// stream is created.
//
// If the relay has published to the stream before, a missing stream is an error instead. Either somebody deleted the stream, or
// this is the wrong NATS server, so an operator must step in.
func (c *Conns) OpenStream(ctx context.Context, cp *record.Checkpoint) (sink.Stream, error) {
	config := c.Config.Sink(c.System).Stream
	known := provenance.NeedsStream(cp)
	forgotten := provenance.CheckForgottenMode(cp, config)
	config.Create = config.Create && !known && forgotten == nil
	stream, err := c.Client.OpenStream(ctx, config)
	if forgotten != nil && errors.Is(err, sink.ErrNoStream) {
		return stream, forgotten
	}
	if cp != nil && config.Name == route.AnyStream {
		stream.Created = cp.StreamCreated
	}
	return stream, c.ExplainStream(err, known)
}

// ExplainStream adds a remedy if err says that the stream is missing or belongs to another relay. The argument "known" is true
// if this relay has published to the stream before, according to the checkpoint.
func (c *Conns) ExplainStream(err error, known bool) error {
	switch {
	case known && errors.Is(err, sink.ErrOwner):
		return ExplainOwner(err)
	case !errors.Is(err, sink.ErrNoStream):
		return err
	case known:
		return &fault.Error{What: err.Error() + ": the checkpoint refers to this stream", Remedy: fault.StreamLostRemedy, Cause: err}
	}
	return &fault.Error{What: err.Error(), Cause: err,
		Remedy: "check OUTBOX_NATS_URL and OUTBOX_STREAM; then create it as a NATS administrator, or set OUTBOX_STREAM_CREATE=true",
		Shell:  c.Config.Sink(c.System).Stream.Command(c.Client.Server())}
}

// ExplainOwner adds a remedy to sink.ErrOwner, which says that the stream belongs to another relay. Other errors are returned unchanged.
//
// Use it only if this relay has published to the stream before. The remedy assumes that the outbox has moved to another
// Postgres cluster, or that another cluster's relay has taken the stream over.
func ExplainOwner(err error) error {
	if !errors.Is(err, sink.ErrOwner) {
		return err
	}
	return &fault.Error{What: fault.Of(err).What, Cause: err,
		Remedy: "check both URLs; if this cluster is to take over the stream, stop the other relay " +
			"and run `outbox-relay adopt` here, with the credentials of a NATS administrator",
		Shell: "outbox-relay adopt"}
}

// Outbox returns the part of the configuration that package recovery needs.
func (c *Conns) Outbox() recovery.Outbox {
	return recovery.Outbox{Slot: c.DB.Table.Slot, Stream: c.Config.Sink(c.System).Stream.Name, Publication: c.DB.Table.Publication,
		Table: c.DB.Table.String(), Keep: c.DB.Table.Mode == outbox.Keep, Backfill: c.Config.Backfill}
}
