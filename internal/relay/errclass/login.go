package errclass

import (
	"regexp"

	"github.com/jackc/pgx/v5/pgconn"
)

// listAttempts returns the error of each attempt to connect: one for each address, with and without TLS.
func listAttempts(connect *pgconn.ConnectError) []error {
	if several, ok := connect.Unwrap().(interface{ Unwrap() []error }); ok {
		return several.Unwrap()
	}
	return []error{connect.Unwrap()}
}

// SplitAttempts returns the attempts that have failed at the login, and those that found no server ready for one. It leaves out
// the attempts that the driver has given up by itself, as for lack of TLS.
func SplitAttempts(connect *pgconn.ConnectError) (refusals, outages []error) {
	for _, attempt := range listAttempts(connect) {
		switch {
		case isLoginUnsupported(attempt), has[*pgconn.PgError](attempt) && !Of(attempt).Is(Transient):
			refusals = append(refusals, attempt)
		case !isRefusedByDriver(attempt):
			outages = append(outages, attempt)
		}
	}
	return refusals, outages
}

// unsupportedLogin matches the driver's errors for GSSAPI, SSPI, OAuth and unknown methods. It has no types for them.
//
// Source: pgconn/krb5.go, pgconn/auth_scram.go and pgproto3/frontend.go in pgx 5.13.
var unsupportedLogin = regexp.MustCompile(`no GSSAPI provider|AuthType\w+ is unimplemented|unknown authentication type|does not support SCRAM-SHA-256$`)

func isLoginUnsupported(attempt error) bool {
	return isRefusedByDriver(attempt) && unsupportedLogin.MatchString(attempt.Error())
}
