package relay

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/postgres/dsn"
)

// distrust reports whether one side refuses to trust the other: Postgres refuses the role or our
// certificate, or we refuse its certificate or the lack of one. That is fatal at the first start. Later the
// relay waits, since passwords and certificates are rotated.
func distrust(err error) bool {
	return wrongPassword(err) || wrongCertificate(err) || certificateRefused(err) || insecure(err)
}

// wrongPassword reports whether Postgres refuses the login (SQLSTATE class 28).
func wrongPassword(err error) bool {
	var pgErr *pgconn.PgError
	return errors.As(err, &pgErr) && strings.HasPrefix(pgErr.Code, "28")
}

// wrongCertificate reports whether the server's certificate could not be verified.
func wrongCertificate(err error) bool {
	var unverified *tls.CertificateVerificationError
	return errors.As(err, &unverified)
}

// certificateRefused reports whether the server ended the TLS handshake with an alert, which it does if it
// refuses our certificate. crypto/tls doesn't export the type of that error.
func certificateRefused(err error) bool {
	var network *net.OpError
	return errors.As(err, &network) && network.Op == "remote error"
}

// insecure reports whether the server answered and the driver then refused to continue, although the
// configuration allows no plain connection: the server offers no TLS, or not what channel_binding or
// sslcertmode demand.
func insecure(err error) bool {
	var connect *pgconn.ConnectError
	if !errors.As(err, &connect) || mayBePlain(connect.Config) {
		return false
	}
	attempts := []error{connect.Unwrap()}
	if several, ok := connect.Unwrap().(interface{ Unwrap() []error }); ok {
		attempts = several.Unwrap()
	}
	return slices.ContainsFunc(attempts, refusedByDriver)
}

// mayBePlain reports whether the configuration accepts a connection without TLS.
func mayBePlain(config *pgconn.Config) bool {
	return config.ChannelBinding != "require" && (config.TLSConfig == nil ||
		slices.ContainsFunc(config.Fallbacks, func(f *pgconn.FallbackConfig) bool { return f.TLSConfig == nil }))
}

// refusedByDriver reports whether an attempt failed by an error that neither the network nor the server
// caused. The driver has no type for its own refusals, so this excludes all others.
func refusedByDriver(err error) bool {
	var network net.Error
	var pgErr *pgconn.PgError
	return !errors.As(err, &network) && !errors.As(err, &pgErr) && !errors.Is(err, dsn.ErrAttributes) && !errors.Is(err, context.Canceled) &&
		!errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) && !errors.Is(err, net.ErrClosed)
}
