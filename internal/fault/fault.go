// Package fault is what is wrong at a server, and what to do about it: one
// sentence for the log of a relay that stops, and its parts for the doctor.
package fault

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
)

// Error is a fault that somebody can fix. Its remedy begins with the safe choice.
//
// People paste SQL and Shell unread, also if the real cause is a wrong URL, a forgotten variable, or a relay that runs elsewhere. Even then,
// these must not lose or repeat an event, or lift a protection of the application's data. Such a step is a command that asks first.
type Error struct {
	What   string // what is wrong
	Remedy string // what to do about it, in words
	SQL    string // the remedy as statements to run; empty: it is not of SQL
	Shell  string // the remedy as a command; empty: there is no command
	Cause  error  // what was told by others; What has it
}

func (e *Error) Error() string {
	if e.Remedy == "" {
		return e.What
	}
	return e.What + ": " + e.PrintableRemedy()
}

// PrintableRemedy returns Remedy, with its statements in a form that can be pasted from a terminal.
func (e *Error) PrintableRemedy() string {
	return strings.Replace(e.Remedy, e.SQL, quote.Statement(e.SQL), 1)
}

func (e *Error) Unwrap() error { return e.Cause }

// Of returns the fault in err's tree. Any other error becomes one without a
// remedy.
func Of(err error) *Error {
	var fault *Error
	if errors.As(err, &fault) {
		return fault
	}
	return &Error{What: Text(err), Cause: err}
}

// Join lists faults as one, with the remedy of the first.
func Join(faults []*Error) *Error {
	joined := *faults[0]
	for _, f := range faults[1:] {
		joined.What += "; " + f.What
	}
	return &joined
}

// Wrap says of an error, if there is one, what was being done.
func Wrap(err error, format string, args ...any) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", fmt.Sprintf(format, args...), err)
}

// Remedies that several packages give.
const (
	// SaveNATSStore comes before any advice to create a missing stream. On nats-server 2.10.27 and 2.11.17, that deletes the files
	// of a stream that the server has failed to load.
	SaveNATSStore = "read the NATS server's log, and copy its store directory: a stream that NATS failed to load, as with a wrong " +
		"encryption key, looks deleted, and creating it again can destroy its files"
	// StreamLostRemedy is for a stream that is missing, and MessagesLostRemedy for one that lacks the checkpoint's message.
	StreamLostRemedy   = "first " + SaveNATSStore + ". Then " + MessagesLostRemedy
	MessagesLostRemedy = "check OUTBOX_NATS_URL, OUTBOX_NATS_DOMAIN and OUTBOX_STREAM, and that all NATS servers are up. " +
		"If the messages are really lost, restore the stream, or run `outbox-relay adopt --stream-lost`, which keeps the waiting events"
	// AwaitStream replaces StreamLostRemedy while a relay still asks for the stream.
	AwaitStream = "leave the stream alone for now, read the NATS server's log, and check OUTBOX_NATS_URL and OUTBOX_STREAM. One server can be wrong, " +
		"so a relay that has published asks again for two minutes, and only then says how to continue without the stream"
	// NameEnvFile is for a command or a start that seems to lack the relay's variables.
	NameEnvFile = "name the relay's env file with OUTBOX_ENV_FILE or --env-file"
	// CheckPostgresRuns and CheckNATSRuns begin the remedy for a server that doesn't answer. A server that refuses the login gets another.
	CheckPostgresRuns = "check that Postgres is running and that OUTBOX_POSTGRES_URL is right"
	CheckNATSRuns     = "check that NATS is running and that OUTBOX_NATS_URL is right"
	// AllowSupportedLogin is for a login method that the relay lacks, such as GSSAPI.
	AllowSupportedLogin = "in pg_hba.conf, give the role a line with scram-sha-256 or cert, before the line that matches it now"
	// AvoidPooler is for errors that a session shared with other clients causes.
	AvoidPooler = "is OUTBOX_POSTGRES_URL that of a connection pooler? The relay needs the server itself"
	// GrantCatalog is for a withheld table, view or function of pg_catalog.
	GrantCatalog = "as a superuser, grant this role that object. `outbox-relay doctor` prints the grant if the relay needs it"
	// RestartRepeats ends the remedy for an event that waits for its stream.
	RestartRepeats = "a restart repeats the events that have overtaken the waiting one"
	// AwaitLockHolder is for a locked table. Ending the transaction could roll back a migration.
	AwaitLockHolder = "wait for the transaction that holds the lock, or end it if it hangs: pg_locks has its process id"
	// Replay has the commands that publish rows again. A table without a creation time allows only the first.
	Replay = "`outbox-relay replay --id ID` or `outbox-relay replay --from TIME --to TIME`, as the table's owner"
	// AcceptGaps is the command that ends the reports of all gaps at once.
	AcceptGaps = "`outbox-relay verify --accept-gaps`"
	// RemoveRelay points to drop, which asks nothing, and so is never printed as a command.
	RemoveRelay = "remove the relay as in docs/operating.md#removing-the-relay"
)

// AwaitPause returns the remedy for a pause that ends at that time.
func AwaitPause(end time.Time) string {
	return awaitPause + end.UTC().Format(time.TimeOnly) + " UTC; a restart prolongs it"
}

const awaitPause = "wait: this pause keeps events from repeating, and ends by itself at about "

// IsAwaitPause reports whether a remedy is the advice to wait for the end of a planned pause. It compares the text, because commands get
// the relay's problems as JSON.
func IsAwaitPause(remedy string) bool { return strings.HasPrefix(remedy, awaitPause) }
