package ops

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/ops/checks"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/relay"
	"outbox-relay/migrations"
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
	stateOK      = string(checks.OK)
	stateWarning = string(checks.Warning)
	stateFault   = string(checks.Fault) // the exit code is 1
	stateSkipped = string(checks.Skipped)
)

// Diagnosis is what `doctor --json` prints: the checks, and how many have each state but ok.
type Diagnosis struct {
	At       time.Time `json:"at"`
	Faults   int       `json:"faults"`
	Warnings int       `json:"warnings"`
	Skipped  int       `json:"skipped"`
	Checks   []Check   `json:"checks"`
}

// doctorLockLimit is how long a check is repeated while a table is locked.
const doctorLockLimit = 5 * time.Second

// Run examines both ends and prints the diagnosis, for people or as JSON. It returns an error if a check
// found a fault; warnings are none.
func (d Doctor) Run(ctx context.Context, asJSON bool) error {
	d = d.followDev(ctx)
	diagnosis := d.examine(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := show(d.Out, diagnosis, asJSON); err != nil {
		return err
	}
	switch diagnosis.Faults {
	case 0:
		return nil
	case 1:
		return errors.New("doctor: 1 check failed")
	}
	return fmt.Errorf("doctor: %d checks failed", diagnosis.Faults)
}

func (d Doctor) examine(ctx context.Context) Diagnosis {
	f := facts.Open(facts.Settings{Relay: d.Config, Migrate: d.Migrate, LockLimit: doctorLockLimit, MaxPages: commandPages, MayTrace: true})
	defer f.Close()
	f.Report = askRelays(f, d.HTTP)
	diagnosis := Diagnosis{At: time.Now().UTC().Truncate(time.Second)}
	for _, line := range checks.Run(ctx, f, checks.ForDoctor).ListLines(f.Settings) {
		c := newCheck(line)
		diagnosis.Checks = append(diagnosis.Checks, c)
		switch c.State {
		case stateFault:
			diagnosis.Faults++
		case stateWarning:
			diagnosis.Warnings++
		case stateSkipped:
			diagnosis.Skipped++
		}
	}
	return diagnosis
}

func newCheck(line checks.Result) Check {
	f := line.Summarize()
	found := strings.Join(strings.Fields(f.What), " ") // pgx reports several hosts on lines of their own
	return Check{Group: line.Check.Group, Name: line.Check.Name, State: string(line.State), Found: found,
		Remedy: invocation.AddEnvFiles(f.PrintableRemedy()), SQL: quote.Statement(f.SQL), Shell: invocation.AddEnvFiles(f.Shell)}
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
