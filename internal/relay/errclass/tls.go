package errclass

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/postgres/dsn"
)

// classifyTLS classifies a connection's failure to become as secure as one side demands.
func classifyTLS(err error) (class Class) {
	if has[*tls.CertificateVerificationError](err) {
		class |= ServerUntrusted
	}
	// A server that refuses our certificate ends the handshake with an alert, whose type crypto/tls doesn't export.
	if network, ok := errors.AsType[*net.OpError](err); ok && network.Op == "remote error" {
		class |= CertificateRefused
	}
	if isInsecure(err) {
		class |= Insecure
	}
	return class
}

// isInsecure reports whether the server answered and the driver then refused to continue, although the
// configuration allows no plain connection: the server offers no TLS, or not what channel_binding or
// sslcertmode demand.
func isInsecure(err error) bool {
	var connect *pgconn.ConnectError
	if !errors.As(err, &connect) || allowsPlainText(connect.Config) {
		return false
	}
	return slices.ContainsFunc(listAttempts(connect), isRefusedByDriver)
}

// allowsPlainText reports whether the configuration accepts a connection without TLS.
func allowsPlainText(config *pgconn.Config) bool {
	return config.ChannelBinding != "require" && (config.TLSConfig == nil ||
		slices.ContainsFunc(config.Fallbacks, func(f *pgconn.FallbackConfig) bool { return f.TLSConfig == nil }))
}

// isRefusedByDriver reports whether an attempt failed by an error that neither the network nor the server
// caused. The driver has no type for its own refusals, so this excludes all others.
func isRefusedByDriver(err error) bool {
	return !has[net.Error](err) && !has[*pgconn.PgError](err) && !errors.Is(err, dsn.ErrAttributes) && !errors.Is(err, context.Canceled) &&
		!errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, net.ErrClosed)
}
