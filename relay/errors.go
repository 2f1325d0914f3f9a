package relay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/quote"
	"outbox-relay/internal/tableset"
	"outbox-relay/outbox"
	"outbox-relay/replication"
	"outbox-relay/replication/pace"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// HaltError says that the relay stopped before an event that can't be published as it is, because
// OUTBOX_ON_REJECT is halt. The event is neither published nor parked: the next start stops there again.
type HaltError struct {
	ID     string // of the event
	Reason string // why no message can carry it, or why the stream refuses it
}

func (e *HaltError) Error() string {
	// Backquotes mark the command, so the event's own text must not contain any.
	cause := strings.ReplaceAll(quote.Line(e.ID+", which can't be published as it is: "+e.Reason), "`", `\x60`)
	return "halted before event " + cause +
		": raise the limit that it exceeds, or park it and continue: `outbox-relay park " + quote.Operand(e.ID) + "`, or set OUTBOX_ON_REJECT=park for all such events"
}

// passes reports whether waiting may help: the relay then starts a new session. Every error that isn't
// known to pass is fatal. Above all, a message that was read and not understood is: to skip it could lose
// an event.
func passes(err error) bool {
	for _, passing := range []error{
		checkpoint.ErrSuperseded, checkpoint.ErrNotReplicated, replication.ErrSlotInUse, replication.ErrNoSlot, replication.ErrEnded, pace.ErrLost, errSlotFree, errStalled,
		window.ErrForgotten, window.ErrUnmatched, sink.ErrClosed, sink.ErrNoLeader, errRecovery, errTwoServers, errMissed, tableset.ErrChanged, errSlotLost, outbox.ErrSnapshotGone, outbox.ErrRewritten,
		io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, os.ErrDeadlineExceeded, context.DeadlineExceeded, pgconn.ErrConnClosed,
		nats.ErrNoResponders, nats.ErrTimeout, nats.ErrDisconnected, nats.ErrConnectionClosed, nats.ErrConnectionReconnecting,
		nats.ErrReconnectBufExceeded, nats.ErrNoServers, nats.ErrStaleConnection, jetstream.ErrNoStreamResponse,
	} {
		if errors.Is(err, passing) {
			return true
		}
	}
	var pgErr *pgconn.PgError
	if errors.As(err, &pgErr) {
		return passesInPostgres(pgErr.Code)
	}
	var network net.Error
	var api *jetstream.APIError
	var connect *pgconn.ConnectError
	switch {
	case errors.Is(err, sink.ErrStream):
		return false
	case errors.As(err, &network), errors.As(err, &connect), errors.As(err, &api): // of JetStream, and no ErrStream
		return true
	}
	return pgconn.SafeToRetry(err)
}

// environmental reports whether the error concerns the surroundings of the relay and not what it publishes:
// who may connect and do what, where the secrets are, whether replication and JetStream are enabled.
// Nothing is lost or sent twice while the relay waits until somebody corrects that. At the first start such
// an error is a mistake in the configuration, and fatal: see Relay.fatal.
func environmental(err error) bool {
	var refused *pgconn.ConnectError
	var pgErr *pgconn.PgError
	var config *configError
	return distrust(err) || errors.As(err, &config) || errors.Is(err, errWALLevel) || sink.Barred(err) ||
		errors.As(err, &refused) && errors.As(err, &pgErr) && !passesInPostgres(pgErr.Code) // no REPLICATION, no such database, one that is closed
}

// isPrimaryAway reports whether no server takes connections as the primary, as during a restart or a switchover.
func isPrimaryAway(err error) bool {
	if pgErr, refused := errors.AsType[*pgconn.PgError](err); refused {
		return pgErr.Code == pgerrcode.CannotConnectNow
	}
	_, unreached := errors.AsType[*pgconn.ConnectError](err)
	return unreached && !environmental(err) || errors.Is(err, errRecovery)
}

// lacksRight reports whether Postgres says that the role lacks a right.
func lacksRight(err error) bool {
	var pgErr *pgconn.PgError
	return errors.As(err, &pgErr) && pgErr.Code == "42501"
}

// configError says that a setting which is read again for each connection can't be used now, for example
// because the file of a secret is being replaced.
type configError struct{ error }

func (e *configError) Unwrap() error { return e.error }

// passesInPostgres reports whether an error of this SQLSTATE may pass by itself.
//
// Source: https://www.postgresql.org/docs/current/errcodes-appendix.html
func passesInPostgres(code string) bool {
	switch code {
	case "25P03", // idle in transaction session timeout
		"25P04", // transaction timeout
		"55006", // object in use: the slot is another relay's
		"55P03", // lock not available
		"57014", // query canceled
		"57P01", // admin shutdown: also pg_terminate_backend
		"57P02", // crash shutdown
		"57P03", // cannot connect now
		"57P05", // idle session timeout
		"25006": // read-only: a primary on its way to become one, or not any more
		return true
	}
	for _, class := range []string{
		"08", // connection exception
		"40", // transaction rollback
		"53", // insufficient resources
		"58", // system error: disk, I/O
	} {
		if strings.HasPrefix(code, class) {
			return true
		}
	}
	return false
}

// withGrants adds the remedy if Postgres says that the role lacks a right. If the error was raised inside a
// function, it names that function instead: the right may be one that a trigger of the application needs,
// and the relay's grants don't cover it.
func withGrants(err error) error {
	var pgErr *pgconn.PgError
	if errors.As(err, &pgErr) && pgErr.Where != "" {
		return fmt.Errorf("%w, in %s", err, raisedIn(pgErr))
	}
	var connect *pgconn.ConnectError
	if lacksRight(err) && !errors.As(err, &connect) { // ExplainConnect has said it
		return fmt.Errorf("%w: grant the role the privileges in deploy/postgres/roles.sql", err)
	}
	return err
}
