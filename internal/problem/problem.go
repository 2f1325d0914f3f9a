// Package problem declares what can be wrong with a relay, and holds the problems that it has at present.
//
// A Kind is declared once, in kinds.go. The log, the metrics, the probes, the page, status, doctor, wait and the
// manual take its words and its effect from there.
package problem

import (
	"cmp"
	"log/slog"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
)

// Effect says what a problem does to events. The values are in JSON and in a label of a metric.
type Effect string

const (
	// BlocksAll stops the events of all tables, and makes the relay unready.
	BlocksAll Effect = "blocks_all"
	// Loses leaves consumers without some events, or with wrong ones, until an operator acts.
	Loses Effect = "loses"
	// DelaysTable makes events wait, such as those of one table or subject, and leaves the relay ready. They are published once
	// the cause is fixed.
	DelaysTable Effect = "delays_table"
	// Notice holds up no event.
	Notice Effect = "notice"
)

// Kind is a kind of problem.
type Kind struct {
	Name    string // in JSON and in a label of a metric
	Effect  Effect
	Message string // of the log line; it also describes a problem that has no text of its own
	Remedy  string // for a problem that has none of its own
	Ended   string // the log's message once no problem of this kind is left
	// RemedyInDoctor replaces Remedy in the output of doctor, if that remedy sends its reader there.
	RemedyInDoctor string

	// Level is that of the log line; nil: a warning.
	Level slog.Leveler
	// LoggedElsewhere says that Message is logged where the problem arises, and not by the board.
	LoggedElsewhere bool
	// LogsFirstOnly says that the first text has the cause, and that different ones after it are only its echoes.
	LogsFirstOnly bool
	// DescribedByAttr says that the first attribute of Board.Raise describes the problem without Message.
	DescribedByAttr bool
	// Lapses says that nobody sees the end of a raised problem. It ends when it wasn't raised for a minute.
	Lapses bool

	// Reason is the label of the metric "trouble", for a kind that blocks a running relay.
	Reason string
	// Check names the check of doctor that covers this kind; empty: doctor adds a check with the kind's name.
	Check string
	// EndsWait says that wait fails with such a problem, since waiting doesn't resolve it.
	EndsWait bool
}

// StopsAllEvents is false for a spare that couldn't take over. It is unready, but the relay that holds the slot publishes.
func (k *Kind) StopsAllEvents() bool { return k.Effect == BlocksAll && k != NoTakeover }

// HoldsEvents reports whether the checkpoint stands still during such a problem.
func (k *Kind) HoldsEvents() bool { return k.StopsAllEvents() || k == EventWaits }

// Problem is one thing that is wrong.
type Problem struct {
	Kind    *Kind
	Subject string // tells it from others of its kind, such as a table's name; can be empty
	What    string // at most quote.MaxReason bytes
	Remedy  string
	SQL     string    // the remedy as statements; empty: there are none
	Shell   string    // the remedy as a command; empty: there is none
	Since   time.Time // when the board first had it; zero if it is on no board
}

// FromFault returns a problem with the words of a fault, and the kind's where the fault has none.
func FromFault(k *Kind, f *fault.Error) Problem {
	return Problem{Kind: k, What: quote.Shorten(cmp.Or(f.What, k.Message)), Remedy: cmp.Or(f.Remedy, k.Remedy), SQL: f.SQL, Shell: f.Shell}
}

// Fault returns the problem's words as an error.
func (p Problem) Fault() *fault.Error {
	return &fault.Error{What: p.What, Remedy: p.Remedy, SQL: p.SQL, Shell: p.Shell}
}

// Summary returns the beginning of What, without the details that follow a colon.
func (p Problem) Summary() string {
	summary, _, _ := strings.Cut(p.What, ": ")
	return summary
}

// HideValues returns a copy of the problems whose texts have no values of rows.
func HideValues(problems []Problem) (hidden []Problem) {
	for _, p := range problems {
		p.What = quote.HideValues(p.What)
		p.Remedy = quote.HideValues(p.Remedy)
		hidden = append(hidden, p)
	}
	return hidden
}

// Sort puts the gravest problems first. Those of one kind keep their order.
func Sort(problems []Problem) {
	slices.SortStableFunc(problems, func(a, b Problem) int { return slices.Index(Kinds, a.Kind) - slices.Index(Kinds, b.Kind) })
}

// FirstBlocking returns the first of the problems that stops all events.
func FirstBlocking(problems []Problem) (first Problem, found bool) {
	for _, p := range problems {
		if p.Kind.Effect == BlocksAll {
			return p, true
		}
	}
	return Problem{}, false
}

// Named returns the kind with that name, or nil.
func Named(name string) *Kind {
	for _, k := range Kinds {
		if k.Name == name {
			return k
		}
	}
	return nil
}

// HasKind reports whether one of the problems is of this kind.
func HasKind(problems []Problem, k *Kind) bool {
	return slices.ContainsFunc(problems, func(p Problem) bool { return p.Kind == k })
}
