// Package detect finds an application's outbox table, and proposes the variables with which the relay uses it as it
// is. It infers from names, types, defaults, constraints, indexes and values, and only reads. If NATS has a poller's messages, it pairs
// them with their rows, and proposes the variables that give the same messages.
//
// A guess is safe if the table allows no other reading. Every other decision is a Question.
package detect

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/event"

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
	AsIs     bool       // the table is the application's; false: migrate creates or has extended it
	Columns  []Use      // one for each column of such a table
	Backlog  []string   // sentences about its rows that are pending and due
	Open     []Question // that got no answer; the settings are incomplete if there is one
	Handover Advice     // how to switch without losing or repeating rows; zero: the usual steps do
	// ReplacesDebezium says that Debezium seems to publish the table, and no poller.
	ReplacesDebezium bool

	evidence *survey // for Compare
}

// PredecessorName names the program that the relay replaces, for use within a sentence.
func (p Proposal) PredecessorName() string {
	if p.ReplacesDebezium {
		return "Debezium"
	}
	return "the poller"
}

// Advice is a warning with what to do about it.
type Advice struct {
	What  string
	Steps []string // whole sentences
}

// Question is a decision that the table doesn't settle. Its answer is the value of Variable.
type Question struct {
	Variable string
	Text     string
	Choices  []string // the possible answers; nil: they can't be listed
	Safe     string   // an answer that does no harm; empty if there is none
	Optional bool     // Safe is the answer also where nobody has accepted it
}

// None is the answer that no column has a role.
const None = "none"

// User makes the decisions that the table leaves open.
type User interface {
	// Given returns the value that the user has set for a variable; empty if there is none.
	Given(variable string) string
	// Ask returns the answer; empty if there is none.
	Ask(Question) string
}

// survey is a proposal while it is made.
type survey struct {
	conn     *pgx.Conn
	user     User
	table    *table
	roles    map[*column]string // the variable that names each column
	uses     map[*column]Use    // of the columns that are decided
	statuses event.Statuses
	zone     *time.Location // of its timestamps; nil: UTC
	proposal Proposal
	slot     string
	relays   []provenance.Relay // that have a checkpoint for this slot

	streams       []*stream
	takenStreams  []*stream  // belong to other relays, and are not among streams
	natsErr       error      // why streams or their messages may be missing
	rows          []row      // the recent ones, if there are streams
	pairs, copies []*message // see pairUp
	constants     headerList // that the pairs have given
}

// Propose returns the configuration for the database's outbox. Without one, it offers the built-in table. The connection
// needs postgres.OutputSettings, but not as its parameters.
func Propose(ctx context.Context, conn *pgx.Conn, user User) (Proposal, error) {
	s := &survey{conn: conn, user: user, roles: map[*column]string{}, uses: map[*column]Use{}}
	s.proposal.evidence = s
	if err := s.chooseTable(ctx); err != nil || s.isOpen(TableVariable) {
		return s.proposal, err
	}
	if s.table == nil {
		err := s.proposeBuiltIn(ctx)
		return s.proposal, err
	}
	if s.table.isMigrated() {
		s.warn("migrate has created or extended %s already: keep any other variables that its relay has", s.table.SQL)
		return s.proposal, nil
	}
	s.proposal.AsIs = true
	s.set("OUTBOX_TABLE_LAYOUT", "as-is", "migrate changes nothing in the table")
	if strings.EqualFold(user.Given("OUTBOX_TABLE_LAYOUT"), "managed") {
		s.warn("these variables are for OUTBOX_TABLE_LAYOUT=as-is, and you have set managed: unset it, since the environment overrides a file")
	}
	if s.table.HidesRows {
		s.warn("row level security hides the rows of %s, so init has read none, and has not compared them with a poller's messages. The relay needs a role "+
			"of its own with BYPASSRLS, which the application never uses. After `migrate --grant-relay`, run init again as that role", s.table.SQL)
	}
	s.reserveGivenColumns()
	for _, step := range []func(context.Context) error{s.chooseSlot, s.findPairs, s.chooseID, s.chooseMarker, s.chooseZone, s.measureLeads,
		s.chooseAttributes, s.recognizeDebezium, s.choosePayload, s.chooseSubject, s.avoidTakenStreams, s.chooseAfterPublish, s.chooseHeaders,
		s.keepStructuredEvents, s.offerEncoding, s.describeBacklog} {
		if err := step(ctx); err != nil {
			return Proposal{}, err
		}
	}
	s.warnOfMisreadRows()
	s.warnOfConstants()
	s.warnOfSentBookkeeping()
	s.listUses()
	return s.proposal, nil
}

// guess is a value with its reason, or else a question.
type guess struct {
	value, reason string
	question      string                    // if it is set, value is only the safe answer
	optional      bool                      // see Question
	candidates    []*column                 // that the question is about
	check         func(answer string) error // refuses a typo; may be nil
}

// decide settles a variable: the user's own value comes first, then the guess, then the answer to its question. Without an answer the
// value is empty, and the survey continues, so that the user gets all questions at once.
func (s *survey) decide(variable string, g guess) guess {
	if given := s.user.Given(variable); given != "" {
		return guess{value: given, reason: "as you set it"}
	}
	if g.question == "" {
		return g
	}
	question := Question{Variable: variable, Text: g.question, Safe: g.value, Optional: g.optional}
	switch answer := s.ask(question, g.check); answer {
	case "":
		s.proposal.Open = append(s.proposal.Open, question)
		for _, c := range g.candidates {
			s.uses[c] = Use{Role: "open", Reason: "see the question for " + variable}
		}
		return guess{}
	case g.value:
		return g
	default:
		return guess{value: answer, reason: "as you answered"}
	}
}

// isOpen reports whether the question for one of the variables got no answer.
func (s *survey) isOpen(variables ...string) bool {
	return slices.ContainsFunc(s.proposal.Open, func(q Question) bool { return slices.Contains(variables, q.Variable) })
}

// chooseValue decides and sets a variable. An empty value sets nothing.
func (s *survey) chooseValue(variable string, g guess) string {
	g = s.decide(variable, g)
	if g.value != "" {
		s.set(variable, g.value, g.reason)
	}
	return g.value
}

// chooseColumn decides and sets a variable that names a column. It returns nil if no column has that role.
func (s *survey) chooseColumn(variable string, g guess) (*column, error) {
	g.check = s.checkColumnAnswer
	g = s.decide(variable, g)
	switch {
	case g.value == "":
		return nil, nil
	case noneAnswers.has(g.value):
		s.set(variable, "", g.reason)
		return nil, nil
	}
	c := s.table.findColumn(g.value)
	if c == nil && slices.Contains(s.table.Generated, g.value) {
		return nil, fmt.Errorf("%s is %s, which is generated, so logical decoding doesn't send it: %s", variable, g.value, fillWithSQL)
	}
	if c == nil {
		return nil, fmt.Errorf("%s is %q, and %s has no such column: choose one of %s", variable, g.value, s.table.SQL, listColumns(s.table.Columns))
	}
	s.roles[c] = variable
	s.use(c, strings.ToLower(strings.ReplaceAll(strings.TrimPrefix(variable, "OUTBOX_COLUMN_"), "_", " ")), g.reason)
	s.set(variable, c.SQL, g.reason)
	return c, nil
}

// reserveGivenColumns keeps the guesses away from columns that the user has named for a role that is decided later.
func (s *survey) reserveGivenColumns() {
	for _, variable := range []string{dueVariable, payloadVariable} {
		if c := s.table.findColumn(s.user.Given(variable)); c != nil {
			s.roles[c] = variable
		}
	}
}

// findColumn returns the column that a user means by a name; nil if there is none.
func (t *table) findColumn(name string) *column {
	found := prefer(filter(t.Columns, func(c *column) bool { return isSpelled(name, c.Name) }), func(c *column) bool { return c.SQL == name })
	if len(found) == 0 {
		return nil
	}
	return found[0]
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
	return guess{question: fmt.Sprintf("Which column %s: %s, or %s?", role, listColumns(candidates), None), candidates: candidates}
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

// valueOf returns the value that is proposed for a variable so far, or else the user's.
func (s *survey) valueOf(variable string) string {
	for _, setting := range s.proposal.Settings {
		if setting.Variable == variable {
			return setting.Value
		}
	}
	return s.user.Given(variable)
}

func (s *survey) warn(format string, args ...any) {
	s.proposal.Warnings = append(s.proposal.Warnings, fmt.Sprintf(format, args...))
}

func listColumns(columns []*column) string { return strings.Join(columnNames(columns), ", ") }

func columnNames(columns []*column) (names []string) {
	for _, c := range columns {
		names = append(names, c.SQL)
	}
	return names
}
