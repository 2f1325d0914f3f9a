// Package replication owns the replication connection to Postgres. conn.go opens it, identifies the server
// and creates the slot; slot.go reads the slot's state over SQL; session.go reads from the slot, and sends
// the messages of feedback.go, by which Postgres may remove WAL. Package pace below it reads from the socket.
//
// It promises that Postgres never hears a higher LSN than Confirm was given, and that the walsender hears
// from the session in time, even while nobody reads.
package replication

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/charset"
	"outbox-relay/replication/frame"
	"outbox-relay/replication/pace"
)

// senderTimeout is how long Postgres keeps the slot for a relay that has fallen silent, and so how long the
// successor of a frozen relay waits. Status is sent three times in that time.
const senderTimeout = 10 * time.Second

// ErrSlotInUse says that another relay reads from the slot.
var ErrSlotInUse = errors.New("the slot is in use")

// Conn is a replication connection. It has one owner. After Start only the Session uses it, and the owner
// still closes it.
type Conn struct {
	pg      *pgconn.PgConn
	frames  *frame.Reader   // reads the stream; pg reads all other messages through it
	charset charset.Charset // the encoding of the database, in which the walsender's text may come
	session *Session        // started on this connection; nil: none was
}

// Connect opens a replication connection to the database of config, which it doesn't change. It sets
// everything that the decoder relies on, whatever the defaults of the role or the database are. dial is Dial,
// or opens the connection in another way.
func Connect(ctx context.Context, config *pgconn.Config, dial pgconn.DialFunc) (*Conn, error) {
	config = config.Copy()
	for name, value := range map[string]string{
		"replication":           "database",
		"application_name":      postgres.WalsenderName,
		"client_encoding":       "UTF8",
		"quote_all_identifiers": "off", // as in the other sessions, since it changes the text of a regclass
		"statement_timeout":     "0",
		"lock_timeout":          "0",
		"wal_sender_timeout":    fmt.Sprint(senderTimeout.Milliseconds()),
		"tcp_keepalives_idle":   "5", "tcp_keepalives_interval": "2", "tcp_keepalives_count": "3",
		// It bounds also how long data waits for a window that is closed, as it is while
		// NATS is down (tcp(7)); wal_sender_timeout tells that from a host that is gone.
		"tcp_user_timeout":    "0",
		"client_min_messages": "notice", // a missing publication is a warning from 18 on
		// Idle it is until it streams, and with the snapshot that a new slot exports
		// also in a transaction.
		"idle_session_timeout": "0", "idle_in_transaction_session_timeout": "0",
	} {
		config.RuntimeParams[name] = value
	}
	maps.Copy(config.RuntimeParams, postgres.OutputSettings())
	config.DialFunc, config.ConnectTimeout = paced(dial), cmp.Or(config.ConnectTimeout, postgres.ConnectTimeout)
	config.AfterConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		ctx, cancel := context.WithTimeout(ctx, max(config.ConnectTimeout, postgres.ConnectTimeout))
		defer cancel()
		if err := postgres.PrepareSession(ctx, conn, config.RuntimeParams); err != nil {
			return err
		}
		return postgres.NoTransactionTimeout(ctx, conn)
	}
	var frames *frame.Reader
	config.BuildFrontend = func(r io.Reader, w io.Writer) *pgproto3.Frontend { // the last call is for the host that is chosen
		frames = frame.NewReader(r)
		return pgproto3.NewFrontend(frames, w)
	}
	pg, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	return &Conn{pg: pg, frames: frames, charset: charset.Of(pg.ParameterStatus("server_encoding"))}, nil
}

// SetCharset gives the database's encoding as the decoder has it. If that has a table, text comes unconverted. Call it before Start.
func (c *Conn) SetCharset(text charset.Charset) { c.charset = text }

// Dial dials a connection that notices within about ten seconds that the other side is gone. If nothing is
// sent, keepalives notice it. While something is under way, the system sends no keepalives; then the limit
// for unacknowledged data does (Linux only).
func Dial(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := net.Dialer{
		Timeout:         10 * time.Second,
		Control:         limitUnacknowledged,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 2 * time.Second, Count: 3},
	}
	return dialer.DialContext(ctx, network, address)
}

// paced returns dial for connections whose reads don't slow down the walsender: see package pace.
func paced(dial pgconn.DialFunc) pgconn.DialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return pace.NewConn(conn), nil
	}
}

// System is the answer to IDENTIFY_SYSTEM, with the timeline's history.
type System struct {
	ID       string // of the cluster: its standbys have the same
	Timeline int32  // the present one
	Database string // that the connection leads to
	Started  string // when this server started, by pg_postmaster_start_time: tells a primary from its standbys
	history  string // of the timeline, as Postgres writes it; empty for the first
	// historyErr is the error with which the server has refused to give the history, or nil.
	historyErr error
}

// Identify asks which server this is. If the server refuses to give its history, only System.Left fails.
func (c *Conn) Identify(ctx context.Context) (System, error) {
	id, err := pglogrepl.IdentifySystem(ctx, c.pg)
	if err != nil {
		return System{}, fmt.Errorf("identify system: %w", err)
	}
	results, err := c.pg.Exec(ctx, "select pg_catalog.pg_postmaster_start_time()").ReadAll()
	if err != nil {
		return System{}, fmt.Errorf("identify server: %w", err)
	}
	s := System{ID: id.SystemID, Timeline: id.Timeline, Database: id.DBName, Started: string(results[0].Rows[0][0])}
	if s.Timeline > 1 { // the first has no history
		history, err := pglogrepl.TimelineHistory(ctx, c.pg, s.Timeline)
		s.historyErr = fault.Wrap(err, "read the history of timeline %d", s.Timeline)
		if err != nil && c.pg.IsClosed() {
			return System{}, s.historyErr
		}
		s.history = string(history.Content)
	}
	return s, nil
}

// ErrNotAncestor says that the server was never on a timeline.
var ErrNotAncestor = errors.New("the timeline is not in the server's history")

// Left returns where the server left an older timeline for the next one: both have the same WAL below. If
// the server was never on that timeline, the error is ErrNotAncestor.
//
// A line of a history file has the timeline, the LSN at which it was left, and the reason, separated by
// tabs. Source: src/backend/access/transam/timeline.c.
func (s System) Left(timeline int32) (pglogrepl.LSN, error) {
	if s.historyErr != nil {
		return 0, s.historyErr
	}
	for line := range strings.Lines(s.history) {
		fields := strings.Fields(line)
		if len(fields) >= 2 && fields[0] == strconv.Itoa(int(timeline)) {
			return postgres.ParseLSN(fields[1])
		}
	}
	return 0, fmt.Errorf("%w: timeline %d", ErrNotAncestor, timeline)
}

// Created is a new slot. What commits after its consistent point comes out of it, and its snapshot sees
// everything else. Another connection can take over the snapshot until this one is used again.
type Created struct {
	Point    pglogrepl.LSN
	Snapshot string // its name, for SET TRANSACTION SNAPSHOT
}

// CreateSlot creates the slot. It waits until every transaction that is open anywhere in the cluster has
// ended. failover asks Postgres to copy the slot to standbys (from 17 on).
func (c *Conn) CreateSlot(ctx context.Context, slot string, failover bool) (Created, error) {
	options := "SNAPSHOT 'export'"
	if failover {
		options += ", FAILOVER true"
	}
	// pglogrepl.CreateReplicationSlot neither quotes the name nor knows the
	// option form, which FAILOVER needs.
	rows := c.pg.Exec(ctx, fmt.Sprintf(`CREATE_REPLICATION_SLOT %s LOGICAL pgoutput (%s)`, postgres.Quote(slot), options))
	created, err := pglogrepl.ParseCreateReplicationSlot(rows)
	switch {
	case postgres.HasCode(err, pgerrcode.DuplicateObject): // another relay is creating it, or has
		return Created{}, fmt.Errorf("create slot %s: %w: %w", slot, ErrSlotInUse, err)
	case postgres.HasCode(err, pgerrcode.ConfigurationLimitExceeded):
		return Created{}, fmt.Errorf("create slot %s: all replication slots are in use: raise max_replication_slots, or drop an unused slot: %w", slot, err)
	case err != nil:
		return Created{}, fmt.Errorf("create slot %s: %w", slot, err)
	}
	point, err := postgres.ParseLSN(created.ConsistentPoint)
	return Created{Point: point, Snapshot: created.SnapshotName}, err
}

// Close ends the connection without confirming anything more.
func (c *Conn) Close() {
	if c.session != nil {
		c.session.silence()
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = c.pg.Close(ctx)
}
