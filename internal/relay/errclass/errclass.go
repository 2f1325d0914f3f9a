// Package errclass classifies errors, so that the relay can decide how to react to them. It looks at error types, sentinel
// errors and SQLSTATEs. Only login.go depends on the wording of a message.
package errclass

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/replication"
	"outbox-relay/replication/pace"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

// Class is a bit set of an error's properties. An error with none of them is fatal. For example, the relay stops at a
// replication message that it can't decode, since skipping the message could lose an event.
type Class uint32

const (
	// Transient errors can go away by themselves, so the relay starts a new session.
	Transient Class = 1 << iota
	// EndsSession marks the transient errors after which the current session must not write the checkpoint again.
	EndsSession
	// PlannedRestart says that the session ends on purpose, so that a new session can reload the tables and the checkpoint.
	PlannedRestart
	// PrimaryAway says that no server takes connections as the primary, as during a restart or a switchover.
	PrimaryAway
	// Stopped says that a goroutine has ended because it was asked to. This is not a failure.
	Stopped
	// Unexpected errors come from Postgres, aren't known to be transient, and have no established cause. Most of them pass.
	Unexpected

	// Environment errors have a cause outside the relay, such as a wrong password or a NATS server without JetStream. The relay
	// can safely wait until somebody fixes the cause.
	Environment
	// BadConfig says that the error is a *ConfigError: a setting can't be used at present.
	BadConfig
	// BadStream says that the stream is missing, has unsuitable settings, or belongs to another relay.
	BadStream
	// StreamInDoubt says that a NATS server has answered "stream not found", or with an unknown error code. The stream can be
	// intact all the same, as when a replica without the stream answers during an election.
	StreamInDoubt
	// PermissionDenied says that the role lacks a privilege in Postgres.
	PermissionDenied

	// LoginRefused says that Postgres refuses the role or its password.
	LoginRefused
	// LoginUnsupported says that Postgres asks for a login method that the driver lacks, such as GSSAPI.
	LoginUnsupported
	// ServerUntrusted says that the server's certificate could not be verified.
	ServerUntrusted
	// CertificateRefused says that the server refuses the relay's certificate.
	CertificateRefused
	// Insecure says that the server offers no TLS, or can't satisfy the connection's channel_binding or sslcertmode setting.
	Insecure

	// RowsRefused says that Postgres refuses to change certain rows, for example because of a constraint or trigger. Retrying
	// doesn't help until that cause is removed.
	RowsRefused
	// TableLocked says that a statement gave up waiting for a lock.
	TableLocked
	// TableUnavailable says that a table is locked, renamed, altered or dropped. Other tables can still be used.
	TableUnavailable
	// TableUnreadable says that a table can't be read, because it is unavailable (see TableUnavailable) or a privilege is missing.
	TableUnreadable
	// SchemaMismatch says that a table, a column or a privilege is missing.
	SchemaMismatch
	// TypeMismatch marks the errors that a statement can get after a column's type was altered.
	TypeMismatch
	// Unprintable says that Postgres can't convert a value to text.
	Unprintable
	// WalsenderFailed says that the walsender has broken off its stream, and that no operator or shutdown has made it.
	WalsenderFailed
	// Unsendable says that the walsender fails as it does at a value that it can't convert to text.
	Unsendable
	// NoPublication says that the walsender finds no publication.
	NoPublication
)

// Is reports whether the class has at least one of these properties.
func (c Class) Is(properties Class) bool { return c&properties != 0 }

// sentinels maps each class to its sentinel errors, which are compared with errors.Is.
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
	Transient | PlannedRestart:               {tableset.ErrChanged, ErrRefillDue, ErrBackfillDue},
	Transient | PrimaryAway:                  {ErrRecovery},
	Stopped:                                  {context.Canceled, replication.ErrStopped},
	Environment:                              {ErrWALLevel},
	BadStream:                                {sink.ErrStream, sink.ErrNoStream, sink.ErrOwner},
	Unexpected:                               {ErrNoHistory},
	PermissionDenied:                         {ErrPrivilegeMissing},
	WalsenderFailed | NoPublication:          {replication.ErrPublication},
}

// Of returns the class of an error, however deeply it is wrapped. The class of nil is 0.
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
	if errors.Is(err, replication.ErrWalsender) && !isIntervention(err) {
		class |= WalsenderFailed
	}
	if errors.Is(err, sink.ErrStream) && (errors.Is(err, sink.ErrNoStream) || has[*jetstream.APIError](err)) {
		class |= StreamInDoubt
	}
	class |= classifyTLS(err)
	if connect, isConnectError := errors.AsType[*pgconn.ConnectError](err); isConnectError && slices.ContainsFunc(listAttempts(connect), isLoginUnsupported) {
		class |= LoginUnsupported
	}
	pgErr, answered := errors.AsType[*pgconn.PgError](err)
	if answered {
		class |= classifyPostgres(err, pgErr)
	} else if isUnreachable(err) {
		class |= Transient
	}
	if class.Is(BadConfig|LoginRefused|LoginUnsupported|ServerUntrusted|CertificateRefused|Insecure) || sink.Barred(err) {
		class |= Environment
	}
	if !answered && has[*pgconn.ConnectError](err) && !class.Is(Environment) {
		class |= PrimaryAway
	}
	if (answered || class.Is(WalsenderFailed)) && !class.Is(Transient) && !isEstablished(err) {
		class |= Unexpected
	}
	return class
}

// isEstablished reports whether a check has found the error's cause. The remedy for a failure to connect is only a guess.
func isEstablished(err error) bool { return has[*fault.Error](err) && !has[*pgconn.ConnectError](err) }

// IsUnexpected reports whether the error has the property Unexpected.
func IsUnexpected(err error) bool { return Of(err).Is(Unexpected) }

// isUnreachable reports whether err is a failure of the network or of JetStream, rather than a misconfigured stream.
func isUnreachable(err error) bool {
	return !errors.Is(err, sink.ErrStream) &&
		(has[net.Error](err) || has[*pgconn.ConnectError](err) || has[*jetstream.APIError](err) || pgconn.SafeToRetry(err))
}

// has reports whether err is or wraps an error of type E.
func has[E error](err error) bool {
	_, found := errors.AsType[E](err)
	return found
}
