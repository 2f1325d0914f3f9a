// Package detect finds an application's outbox table, and proposes the variables with which the relay uses it as it
// is. It infers from names, types, defaults, constraints, indexes and values, and only reads.
//
// A guess is safe if the table allows no other reading. Every other decision is a Question.
package detect

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// Setting is a proposed variable.
type Setting struct {
	Variable, Value string
	Reason          string
}

// Proposal is a configuration, with everything that the user should know about it.
type Proposal struct {
	Settings []Setting
	Warnings []string
	AsIs     bool // the table is the application's; false: migrate creates or has extended it
}

// Question is a decision that the table doesn't settle. Its answer is the value of Variable.
type Question struct {
	Variable string
	Text     string
	Safe     string // an answer that does no harm; empty if there is none
}

// None is the answer that no column has a role.
const None = "none"

// User makes the decisions that the table leaves open.
type User interface {
	// Given returns the value that the user has set for a variable; empty if there is none.
	Given(variable string) string
	// Ask returns a non-empty answer, or an error that says how to give one.
	Ask(context.Context, Question) (string, error)
}

// survey is a proposal while it is made.
type survey struct {
	conn     *pgx.Conn
	user     User
	table    *table
	roles    map[*column]string // the variable that names each column
	proposal Proposal
}

// Propose returns the configuration for the database's outbox. Without one, it offers the built-in table.
func Propose(ctx context.Context, conn *pgx.Conn, user User) (Proposal, error) {
	s := &survey{conn: conn, user: user, roles: map[*column]string{}}
	if err := s.chooseTable(ctx); err != nil || s.table == nil {
		return s.proposal, err
	}
	if s.table.isMigrated() {
		s.warn("migrate has created or extended %s already: keep any other variables that its relay has", s.table.SQL)
		return s.proposal, nil
	}
	s.proposal.AsIs = true
	s.set("OUTBOX_TABLE_LAYOUT", "as-is", "migrate changes nothing in the table")
	for _, step := range []func(context.Context) error{s.reserveDueColumn, s.chooseID, s.chooseMarker, s.chooseAttributes, s.choosePayload, s.chooseSubject, s.chooseAfterPublish} {
		if err := step(ctx); err != nil {
			return Proposal{}, err
		}
	}
	s.warnOfMisreadRows()
	return s.proposal, nil
}

// guess is a value with its reason, or else a question.
type guess struct {
	value, reason string
	question      string // if it is set, value is only the safe answer
}

// decide settles a variable: the user's own value comes first, then the guess, then the answer to its question.
func (s *survey) decide(ctx context.Context, variable string, g guess) (guess, error) {
	if given := s.user.Given(variable); given != "" {
		return guess{value: given, reason: "as you set it"}, nil
	}
	if g.question == "" {
		return g, nil
	}
	answer, err := s.user.Ask(ctx, Question{Variable: variable, Text: g.question, Safe: g.value})
	if answer != g.value {
		g.value, g.reason = answer, "as you answered"
	}
	return g, err
}

// chooseValue decides and sets a variable. An empty value sets nothing.
func (s *survey) chooseValue(ctx context.Context, variable string, g guess) (string, error) {
	g, err := s.decide(ctx, variable, g)
	if err == nil && g.value != "" {
		s.set(variable, g.value, g.reason)
	}
	return g.value, err
}

// chooseColumn decides and sets a variable that names a column. It returns nil if no column has that role.
func (s *survey) chooseColumn(ctx context.Context, variable string, g guess) (*column, error) {
	g, err := s.decide(ctx, variable, g)
	if err != nil || g.value == "" {
		return nil, err
	}
	if g.value == None {
		s.set(variable, "", g.reason) // this also overrides the answer where it was exported
		return nil, nil
	}
	for _, c := range s.table.Columns {
		if isSpelled(g.value, c.Name) {
			s.roles[c] = variable
			s.set(variable, c.SQL, g.reason)
			return c, nil
		}
	}
	return nil, fmt.Errorf("%s is %q, and %s has no such column: choose one of %s", variable, g.value, s.table.SQL, listColumns(s.table.Columns))
}

// isSpelled reports whether text is the name as SQL reads it, or as it is.
func isSpelled(text, name string) bool {
	return text == name || strings.ToLower(text) == name || text == pgx.Identifier{name}.Sanitize()
}

// onlyOne guesses the candidate if there is exactly one, and asks if there are more.
func onlyOne(candidates []*column, role, reason string) guess {
	switch len(candidates) {
	case 0:
		return guess{}
	case 1:
		return guess{value: candidates[0].SQL, reason: reason}
	}
	return askColumn(candidates, role)
}

func askColumn(candidates []*column, role string) guess {
	return guess{question: fmt.Sprintf("Which column %s: %s, or %s?", role, listColumns(candidates), None)}
}

// unused returns the columns that have no role yet.
func (s *survey) unused() []*column {
	return filter(s.table.Columns, func(c *column) bool { return s.roles[c] == "" })
}

// columnOf returns the column that a variable names; nil if there is none.
func (s *survey) columnOf(variable string) *column {
	for c, role := range s.roles {
		if role == variable {
			return c
		}
	}
	return nil
}

func (s *survey) set(variable, value, reason string) {
	s.proposal.Settings = append(s.proposal.Settings, Setting{variable, value, reason})
}

func (s *survey) warn(format string, args ...any) {
	s.proposal.Warnings = append(s.proposal.Warnings, fmt.Sprintf(format, args...))
}

func listColumns(columns []*column) string {
	var names []string
	for _, c := range columns {
		names = append(names, c.SQL)
	}
	return strings.Join(names, ", ")
}
