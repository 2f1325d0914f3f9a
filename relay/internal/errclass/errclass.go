// Package errclass classifies the errors that a relay meets. The other parts branch on the result of Of, which reads
// only types, sentinels and SQLSTATEs, and never the wording of a message.
package errclass

import (
	"context"
	"errors"
	"io"
	"net"
	"os"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/store/tableset"
	"outbox-relay/outbox"
	"outbox-relay/replication"
	"outbox-relay/replication/pace"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// Class is a set of an error's properties. An error without any is fatal. In particular, a message that was read and
// not understood has none, since skipping it could lose an event.
type Class uint32

const (
	// Transient errors can pass by themselves, so the relay starts a new session.
	Transient Class = 1 << iota
	// EndsSession marks the transient errors after which the present session must not record any more.
	EndsSession
	// PlannedRestart ends a session only so that the next one starts from new facts.
	PlannedRestart
	// PrimaryAway says that no server takes connections as the primary, as during a restart or a switchover.
	PrimaryAway
	// Stopped only says that a part was told to end.
	Stopped

	// Environment concerns the relay's surroundings: who may connect, where the secrets are, whether replication and
	// JetStream are enabled. Nothing is lost or sent twice while the relay waits for a correction.
	Environment
	// BadConfig is a *ConfigError.
	BadConfig
	// BadStream says that the stream is missing, unfit, or another relay's.
	BadStream
	// PermissionDenied says that the role lacks a privilege in Postgres.
	PermissionDenied

	// LoginRefused says that Postgres refuses the role or its password.
	LoginRefused
	// ServerUntrusted says that the server's certificate could not be verified.
	ServerUntrusted
	// CertificateRefused says that the server refuses the relay's certificate.
	CertificateRefused
	// Insecure says that the server offers no TLS, or not the kind that channel_binding or sslcertmode demand.
	Insecure

	// RowsRefused says that Postgres refuses to change certain rows, for as long as a constraint or trigger exists.
	RowsRefused
	// TableLocked says that a statement gave up waiting for a lock.
	TableLocked
	// TableUnavailable says that a table is locked, renamed, altered or dropped. Other tables can still be used.
	TableUnavailable
	// TableUnreadable is TableUnavailable or PermissionDenied.
	TableUnreadable
	// SchemaMismatch says that a table, a column or a privilege is missing.
	SchemaMismatch
	// TypeMismatch can follow from a column's new type.
	TypeMismatch
	// Unprintable says that Postgres can't convert a value to text.
	Unprintable
	// Unsendable is Unprintable in the walsender, which fails at the same value each time.
	Unsendable
	// NoPublication says that the walsender finds no publication.
	NoPublication
)

// Is reports whether the class has at least one of these properties.
func (c Class) Is(properties Class) bool { return c&properties != 0 }

// sentinels has the errors that are classified by their identity.
var sentinels = map[Class][]error{
	Transient: {
		replication.ErrSlotInUse, replication.ErrNoSlot, replication.ErrEnded, pace.ErrLost, ErrSlotFree, ErrSlotLost, ErrStalled, ErrTwoServers,
		window.ErrForgotten, window.ErrUnmatched, sink.ErrClosed, sink.ErrNoLeader, outbox.ErrSnapshotGone, outbox.ErrRewritten,
		io.EOF, io.ErrUnexpectedEOF, net.ErrClosed, os.ErrDeadlineExceeded, context.DeadlineExceeded, pgconn.ErrConnClosed,
		nats.ErrNoResponders, nats.ErrTimeout, nats.ErrDisconnected, nats.ErrConnectionClosed, nats.ErrConnectionReconnecting,
		nats.ErrReconnectBufExceeded, nats.ErrNoServers, nats.ErrStaleConnection, jetstream.ErrNoStreamResponse,
	},
	Transient | EndsSession:                  {checkpoint.ErrSuperseded, checkpoint.ErrNotReplicated},
	Transient | EndsSession | PlannedRestart: {ErrMissed},
	Transient | PlannedRestart:               {tableset.ErrChanged},
	Transient | PrimaryAway:                  {ErrRecovery},
	Stopped:                                  {context.Canceled, replication.ErrStopped},
	Environment:                              {ErrWALLevel},
	BadStream:                                {sink.ErrStream, sink.ErrNoStream, sink.ErrOwner},
	NoPublication:                            {replication.ErrPublication},
}

// Of classifies an error, however it is wrapped. nil has no properties.
func Of(err error) (class Class) {
	if err == nil {
		return 0
	}
	for properties, all := range sentinels {
		for _, sentinel := range all {
			if errors.Is(err, sentinel) {
				class |= properties
			}
		}
	}
	if has[*ConfigError](err) {
		class |= BadConfig
	}
	class |= classifyTLS(err)
	pgErr, answered := errors.AsType[*pgconn.PgError](err)
	if answered {
		class |= classifyPostgres(err, pgErr)
	} else if isUnreachable(err) {
		class |= Transient
	}
	if class.Is(BadConfig|LoginRefused|ServerUntrusted|CertificateRefused|Insecure) || sink.Barred(err) {
		class |= Environment
	}
	if !answered && has[*pgconn.ConnectError](err) && !class.Is(Environment) {
		class |= PrimaryAway
	}
	return class
}

// isUnreachable reports whether the network or JetStream has failed, and nothing says that the stream is unfit.
func isUnreachable(err error) bool {
	return !errors.Is(err, sink.ErrStream) &&
		(has[net.Error](err) || has[*pgconn.ConnectError](err) || has[*jetstream.APIError](err) || pgconn.SafeToRetry(err))
}

// has reports whether the error's tree contains one of this type.
func has[E error](err error) bool {
	_, found := errors.AsType[E](err)
	return found
}
