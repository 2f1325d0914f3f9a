package ops

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/migrations"
	"outbox-relay/recovery"
	"outbox-relay/relay"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// Doctor examines both ends of a relay, Postgres and NATS, with the checks that the relay itself makes and
// with more, and changes nothing. A relay may run meanwhile.
type Doctor struct {
	Config  relay.Config      // that of the relay that is to run, or runs
	Migrate migrations.Target // what `outbox-relay migrate` would create with this configuration
	Out     io.Writer
	HTTP    string // where the relay of this machine serves; empty: it does not
}

// Check is one line of the diagnosis. The names and meanings of its members, and the names of checks, are
// stable; a later release may add some.
type Check struct {
	Group  string `json:"group"`  // postgres, nats or relay
	Name   string `json:"name"`   // such as wal_level
	State  string `json:"state"`  // ok, warning, fault, or skipped: not checked
	Found  string `json:"found"`  // what it is, what is wrong, or why it was skipped
	Remedy string `json:"remedy"` // what to do, in words; empty: nothing
	SQL    string `json:"sql"`    // the remedy as statements; empty: SQL does not fix it, or not SQL alone
	Shell  string `json:"shell"`  // the remedy as a command; empty: there is none
}

// States of a Check.
const (
	stateOK      = "ok"
	stateWarning = "warning" // the relay works, and something will go wrong later, or cost more than it must
	stateFault   = "fault"   // the relay can't start, or can't publish; the exit code is 1
	stateSkipped = "skipped" // it depends on another check that has failed
)

// Diagnosis is what `doctor --json` prints: the checks in the order in which they were made, and how many
// have each state but ok.
type Diagnosis struct {
	At       time.Time `json:"at"`
	Faults   int       `json:"faults"`
	Warnings int       `json:"warnings"`
	Skipped  int       `json:"skipped"`
	Checks   []Check   `json:"checks"`
}

// examination is one run of the doctor. Each check can use what earlier ones have found. What could not be
// found out is nil or the zero value, and the checks that depend on it are skipped.
type examination struct {
	zone           string // with which the database begins a session; empty: it is not known
	lacksVariables bool   // the database's relay has another table than the default one, which is configured
	Doctor
	*relay.Examination
	group        string  // that of the checks that are being added
	checks       []Check // the result
	lockConflict error   // the error of the last check that met a locked table

	sql        *pgx.Conn          // a read-only session; nil: no connection
	server     relay.Server       // version, wal_level and whether it is a standby
	system     replication.System // the cluster's identity; its ID is empty where no replication connection was possible
	inspection *inspection        // for the finders, over sql; nil: their facts could not be read
	facts      *recovery.Facts    // what a start of the relay would decide by
	table      bool               // it exists, with its columns and what migrate makes
	publish    bool               // the publication has no fault
	client     *sink.Client       // nil: no connection
	stream     *sink.Description  // nil: it does not exist
}

// patience is how long all checks of one end may take together.
const patience = 20 * time.Second

// doctorLockLimit is how long the examination is repeated while a table is locked.
const doctorLockLimit = 5 * time.Second

// Run examines both ends and prints the diagnosis, for people or as JSON. It returns an error if a check
// found a fault; warnings are none.
func (d Doctor) Run(ctx context.Context, asJSON bool) error {
	d = d.followDev(ctx)
	var diagnosis Diagnosis
	_ = postgres.RetryLocked(ctx, doctorLockLimit, func() (conflict error) { // the last diagnosis reports a lock that stays
		diagnosis, conflict = d.examine(ctx)
		return conflict
	})
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := show(d.Out, diagnosis, asJSON); err != nil {
		return err
	}
	if diagnosis.Faults > 0 {
		return fmt.Errorf("doctor: %d checks failed", diagnosis.Faults)
	}
	return nil
}

// examine makes all checks and counts their states. Postgres is first, since whose stream it may be follows
// from the cluster's identity. An end that does not answer costs its own checks only.
// The error is a lock conflict for which a check has failed.
func (d Doctor) examine(ctx context.Context) (Diagnosis, error) {
	e := &examination{Doctor: d, Examination: relay.Examine(d.Config)}
	defer e.Close()
	for _, end := range []struct {
		group   string
		examine func(context.Context)
	}{{"postgres", e.postgres}, {"nats", e.nats}, {"relay", e.checkProblems}} {
		e.group = end.group
		// Each end has its own time: one that hangs leaves enough for the other.
		limited, cancel := context.WithTimeout(ctx, patience)
		end.examine(limited)
		cancel()
	}
	diagnosis := Diagnosis{At: time.Now().UTC().Truncate(time.Second), Checks: e.checks}
	for _, c := range e.checks {
		switch c.State {
		case stateFault:
			diagnosis.Faults++
		case stateWarning:
			diagnosis.Warnings++
		case stateSkipped:
			diagnosis.Skipped++
		}
	}
	return diagnosis, e.lockConflict
}

// show prints what a command has found: its text for people, or itself as JSON. The JSON is indented and
// not escaped for HTML, so that it can also be read, and its commands be pasted.
func show(w io.Writer, found interface{ text() string }, asJSON bool) error {
	if !asJSON {
		_, err := io.WriteString(w, found.text())
		return err
	}
	var document strings.Builder
	encoder := json.NewEncoder(&document)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	if err := encoder.Encode(found); err != nil {
		return err
	}
	_, err := io.WriteString(w, quote.JSON(document.String()))
	return err
}

// add adds a check with this state. The fault carries its texts, also where nothing is wrong.
func (e *examination) add(name, state string, f *fault.Error) {
	found := strings.Join(strings.Fields(f.What), " ") // pgx reports several hosts on lines of their own
	remedy := strings.ReplaceAll(f.PrintableRemedy(), "run `outbox-relay doctor`", "see the other checks and the relay's log")
	e.checks = append(e.checks, Check{Group: e.group, Name: name, State: state, Found: found, Remedy: remedy, SQL: quote.Statement(f.SQL), Shell: f.Shell})
}

// ok adds a check that found nothing wrong; found is a format.
func (e *examination) ok(name, found string, args ...any) {
	e.add(name, stateOK, &fault.Error{What: fmt.Sprintf(found, args...)})
}

func (e *examination) warn(name string, f *fault.Error) { e.add(name, stateWarning, f) }

// skip adds checks that could not be made, all for the same reason.
func (e *examination) skip(why string, names ...string) {
	for _, name := range names {
		e.add(name, stateSkipped, &fault.Error{What: why})
	}
}

// check adds a fault if err is one, and otherwise what was found.
func (e *examination) check(name string, err error, found string, args ...any) {
	if e.judge(name, err) {
		e.ok(name, found, args...)
	}
}

// judge adds a fault if there is one, and reports whether there is none. It adds nothing otherwise, so that
// the caller can continue with the same check. Where the role may not read something, the check is skipped:
// the check privileges names the missing right. A refused login is no missing right, although it can have
// the same code.
func (e *examination) judge(name string, err error) bool {
	switch {
	case err == nil:
		return true
	case isDenied(err) && !errors.As(err, new(*pgconn.ConnectError)):
		e.skip("the role lacks a right that this check needs: see privileges", name)
	case postgres.IsLockConflict(err):
		e.lockConflict = err
		e.add(name, stateFault, &fault.Error{What: "a table is locked: " + err.Error(),
			Remedy: "wait for the transaction that locks the table: pg_locks has its process id"})
	default:
		e.add(name, stateFault, fault.Of(err))
	}
	return false
}

// judgeFixed is judge for what a start of the relay can fix by itself. fixes describes that, from a
// recovery.Plan; empty: there is nothing to fix. It makes the check a warning.
func (e *examination) judgeFixed(name, fixes string, err error) bool {
	if err == nil && fixes != "" {
		e.warn(name, &fault.Error{What: fixes, Remedy: "start the relay: it publishes the missed events from the table, or again from the slot"})
		return false
	}
	return e.judge(name, err)
}
