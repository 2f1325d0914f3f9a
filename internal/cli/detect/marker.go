package detect

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/postgres/pgtime"
)

const (
	statusVariable      = "OUTBOX_COLUMN_STATUS"
	publishedAtVariable = "OUTBOX_COLUMN_PUBLISHED_AT"
	pendingVariable     = "OUTBOX_STATUS_PENDING"
	publishedVariable   = "OUTBOX_STATUS_PUBLISHED"
	failedVariable      = "OUTBOX_STATUS_FAILED"
	ignoredVariable     = "OUTBOX_STATUS_IGNORED"
)

// chooseMarker finds out how the table shows that a row is done.
func (s *survey) chooseMarker(ctx context.Context) error {
	statusGuess := onlyOne(statusCandidates(s.unused()), "shows that a row is published", "its name and type")
	hasStatus := statusGuess.value != "" || statusGuess.question != "" || s.user.Given(statusVariable) != ""
	publishedAt, err := s.chooseMarkerColumn(publishedAtVariable, s.guessPublishedAt(hasStatus))
	if err != nil {
		return err
	}
	if unexplained := filter(s.unused(), (*column).mayBeStatus); !hasStatus && publishedAt == nil && !s.isOpen(publishedAtVariable) && len(unexplained) > 0 {
		statusGuess = askColumn(unexplained, "shows that a row is published")
	}
	status, err := s.chooseMarkerColumn(statusVariable, statusGuess)
	if err != nil || status == nil {
		return err
	}
	tallies, err := s.table.countValues(ctx, s.conn, status, publishedAt)
	if err != nil {
		return err
	}
	s.chooseStates(status, withDeclared(tallies, status))
	return nil
}

// chooseMarkerColumn asks nothing if the relay deletes rows, which needs no marker.
func (s *survey) chooseMarkerColumn(variable string, g guess) (*column, error) {
	if g.question != "" && s.user.Given(afterVariable) == "delete" && s.user.Given(variable) == "" {
		s.warn("the relay publishes and deletes a row whatever it has in %s. If that marks published rows, name it in %s", listColumns(g.candidates), variable)
		g = guess{}
	}
	return s.chooseColumn(variable, g)
}

// dropStatus takes back the choice of a status column, which the user says is no marker.
func (s *survey) dropStatus(status *column) {
	delete(s.roles, status)
	delete(s.uses, status)
	s.proposal.Settings = filter(s.proposal.Settings, func(setting Setting) bool { return setting.Variable != statusVariable })
	s.set(statusVariable, "", status.SQL+" is no marker, as you answered")
}

func statusCandidates(columns []*column) []*column {
	return filter(columns, func(c *column) bool {
		return statusNames.has(c.Name) && c.is(kindText, kindEnum, kindInteger, kindBoolean) && !c.holdsJSON() ||
			c.isFlag() && c.is(kindBoolean, kindInteger, kindText)
	})
}

func (c *column) isFlag() bool { return doneFlagNames.has(c.Name) || pendingFlagNames.has(c.Name) }

// mayBeStatus reports whether a column that isn't named like a status has the type or the values of one.
func (c *column) mayBeStatus() bool {
	if c.isBookkeeping() || eventTypeNames.has(c.Name) || aggregateTypeNames.has(c.Name) || topicNames.has(c.Name) {
		return false
	}
	return c.is(kindBoolean, kindEnum) || c.is(kindText, kindInteger) &&
		(len(c.Checks) > 0 && c.Default != "" || slices.ContainsFunc(c.samples, publishedValues.has) || slices.ContainsFunc(c.samples, pendingValues.has))
}

// beginsUnset reports whether a new row can have NULL or a placeholder in this column of times.
func (c *column) beginsUnset() bool {
	if values := constants(c.Default); len(values) > 0 && c.Literal {
		return !pgtime.IsSet(values[0])
	}
	return (c.Default == "" || strings.HasPrefix(c.Default, "NULL")) && (c.Nullable || c.countUnset() > 0)
}

// countUnset returns how many of the sampled rows have no time.
func (c *column) countUnset() int {
	return c.nulls + len(c.samples) - len(filter(c.samples, pgtime.IsSet))
}

// guessPublishedAt looks for a time that is unset until the row is done.
func (s *survey) guessPublishedAt(hasStatus bool) guess {
	const role = "gets a time when the row is published"
	unset := filter(s.unused(), func(c *column) bool {
		return c.holdsTimes() && c.beginsUnset() && !c.isBookkeeping() && !createdNames.has(c.Name) && (c.is(kindTime) || !c.isFlag())
	})
	found := publishedAtNames.best(unset, kindTime, kindInteger)
	unset = filter(unset, func(c *column) bool { return c.is(kindTime) })
	switch {
	case len(found) == 1 && s.mayBeLease(found[0]):
		if len(found[0].samples) > 0 {
			return askColumn(found, role)
		}
		s.warn("%s isn't taken as the done marker: in a queue it says that a worker holds the row. If it does mark published rows, set %s", found[0].SQL, publishedAtVariable)
		return guess{}
	case len(found) > 0 || hasStatus:
		return onlyOne(found, role, "its name, and a new row needs no time there")
	case len(unset) > 0: // a poller's partial index narrows the choice, but is on leases and on given-up rows, too
		return askColumn(prefer(unset, func(c *column) bool { return c.NullsIndex }), role)
	}
	return guess{}
}

var (
	deliveredNames = words(`delivered` + when)
	queueNames     = words(`queue(name)?`)
)

// mayBeLease reports whether the column is a job queue's time of delivery to a worker, which deletes the row when it is done.
func (s *survey) mayBeLease(c *column) bool {
	return deliveredNames.has(c.Name) && len(queueNames.best(s.table.Columns, kindText)) > 0 && len(dueNames[:1].best(s.table.Columns, kindTime, kindInteger)) > 0
}

// constant matches a string in an expression as Postgres prints it, or an expression that is a number or a boolean.
var constant = regexp.MustCompile(`'((?:[^']|'')*)'|^\(?(-?\d+|true|false)(?:\)::.*)?$`)

func constants(sql string) (values []string) {
	for _, match := range constant.FindAllStringSubmatch(sql, -1) {
		values = append(values, strings.ReplaceAll(match[1], "''", "'")+match[2])
	}
	return values
}

// withDeclared adds the values that the column's type, default and constraints name, and no row has.
func withDeclared(tallies []tally, c *column) []tally {
	declared := slices.Concat(constants(c.Default), c.Labels)
	for _, check := range c.Checks {
		if strings.Contains(check, " = ") && !strings.Contains(check, "<>") {
			declared = append(declared, constants(check)...)
		}
	}
	switch {
	case c.is(kindBoolean):
		declared = append(declared, "false", "true")
	case c.is(kindInteger) && c.isFlag():
		declared = append(declared, "0", "1")
	}
	for _, value := range declared {
		if !slices.ContainsFunc(tallies, func(t tally) bool { return t.Value == value }) {
			tallies = append(tallies, tally{Value: value})
		}
	}
	return tallies
}

// state is the meaning of a status value.
type state int

const (
	unknown state = iota
	pending
	published
	failed
	inProgress
	ignored
)

var (
	yesValues = words(`true|1|y|yes`)
	noValues  = words(`false|0|n|no`)
)

// classify returns what a value of the status means, as far as the table shows it.
func classify(c *column, t tally) state {
	isDefault := slices.Contains(constants(c.Default), t.Value)
	meaning := unknown
	switch yes := yesValues.has(t.Value); {
	case c.isFlag() && (yes || noValues.has(t.Value)) && !strings.HasPrefix(t.Value, "-"):
		meaning = pending
		if yes == doneFlagNames.has(c.Name) {
			meaning = published
		}
	case isDefault, pendingValues.has(t.Value): // a new row isn't done, whatever its status is called
		meaning = pending
	case failedValues.has(t.Value):
		meaning = failed
	case ignoredValues.has(t.Value):
		meaning = ignored
	case inProgressValues.has(t.Value):
		meaning = inProgress
	case publishedValues.has(t.Value), t.Rows > 0 && t.Timed == t.Rows:
		meaning = published
	}
	if meaning == pending && t.Timed > 0 || meaning == published && isDefault { // the evidence disagrees
		return unknown
	}
	return meaning
}

// chooseStates sorts the values of the status. The relay writes the first value of each list.
func (s *survey) chooseStates(status *column, tallies []tally) {
	byState := map[state][]tally{}
	learned := s.learnStates(status, tallies)
	for _, t := range tallies {
		meaning := classify(status, t)
		if meaning == unknown && t.Timed == 0 {
			meaning = learned[t.Value]
		}
		byState[meaning] = append(byState[meaning], t)
	}
	// A value without a known meaning may be the one that the application inserts.
	given := splitValues(s.user.Given(publishedVariable) + "," + s.user.Given(failedVariable) + "," + s.user.Given(ignoredVariable))
	unexplained := slices.ContainsFunc(byState[unknown], func(t tally) bool { return t.Rows > 0 && !slices.Contains(given, t.Value) })
	marks := !slices.Contains([]string{"delete", "keep"}, s.user.Given(afterVariable))
	var listed []string
	for _, list := range []struct {
		variable, meaning, hint string
		values                  []tally
		unsure                  bool
		chosen                  *[]string
	}{
		{pendingVariable, "is still to be published", " If this column is no marker, answer none, or set " + statusVariable + "=none.",
			byState[pending], unexplained || len(byState[pending]) == 0, &s.statuses.Pending},
		{publishedVariable, "is published", " If your poller deletes such rows, answer none, or set " + afterVariable + "=delete.",
			byState[published], marks && len(byState[published]) != 1, &s.statuses.Published},
		{failedVariable, "has failed", "", byState[failed], false, &s.statuses.Failed},
		{ignoredVariable, "is no event", "", byState[ignored], false, &s.statuses.Ignored},
	} {
		g := guess{reason: "such a row " + list.meaning + ", by the column's values, default and constraints", check: newStatusCheck(status, tallies)}
		if len(list.values) > 0 && learned[list.values[0].Value] != unknown {
			g.reason = "such a row " + list.meaning + ", as the poller's messages show"
		}
		if list.unsure {
			g.question = fmt.Sprintf("Which values of %s say that a row %s? The table has %s.%s", status.SQL, list.meaning, describeTallies(tallies), list.hint)
		} else {
			g.value = joinValues(filter(list.values, func(t tally) bool {
				return !slices.Contains(listed, t.Value) && (list.chosen == &s.statuses.Pending || !slices.Contains(given, t.Value))
			}))
		}
		g = s.decide(list.variable, g)
		if list.variable == pendingVariable && s.user.Given(pendingVariable) == "" && noneAnswers.has(g.value) &&
			!slices.Contains(splitValues(joinValues(tallies)), g.value) {
			s.dropStatus(status)
			return
		}
		if g.value != "" && (g.value != None || list.chosen == &s.statuses.Pending) {
			s.set(list.variable, g.value, g.reason)
			*list.chosen = splitValues(g.value)
			listed = append(listed, *list.chosen...)
		}
	}
	isLeftAlone := func(t tally) bool {
		return t.Rows > 0 && (!slices.Contains(listed, t.Value) || classify(status, t) == failed)
	}
	if rest := filter(tallies, isLeftAlone); len(rest) > 0 && !s.isOpen(pendingVariable, publishedVariable) {
		s.warn("the relay doesn't publish the rows whose %s is %s. Let the poller finish them, set them back before the first start, or list values that are no events in %s",
			status.SQL, describeTallies(rest), ignoredVariable)
	}
	unused := filter(tallies, func(t tally) bool { return t.Rows == 0 && !slices.Contains(listed, t.Value) })
	if len(unused) > 0 && !s.isOpen(pendingVariable, publishedVariable) {
		s.warn("%s can also be %s, which no row has yet. The relay reports such a row instead of publishing it. "+
			"If the application will write one, add it to %s, %s or %s", status.SQL, quote.Cut(joinValues(unused)), pendingVariable, publishedVariable, ignoredVariable)
	}
}

func splitValues(list string) (values []string) {
	for value := range strings.SplitSeq(list, ",") {
		values = append(values, strings.TrimSpace(value))
	}
	return values
}

func joinValues(tallies []tally) string {
	var values []string
	for _, t := range tallies {
		values = append(values, t.Value)
	}
	return strings.Join(values, ",")
}

func describeTallies(tallies []tally) string {
	if len(tallies) == 0 {
		return "no values yet"
	}
	var parts []string
	for _, t := range tallies[:min(len(tallies), 10)] {
		part := fmt.Sprintf("%q (rows: %d", t.Value, t.Rows)
		if t.Timed > 0 {
			part += fmt.Sprintf(", with a publication time: %d", t.Timed)
		}
		parts = append(parts, part+")")
	}
	return strings.Join(parts, ", ")
}

// warnOfMisreadRows names the columns by which a poller may judge rows differently than the marker does.
func (s *survey) warnOfMisreadRows() {
	if at := s.columnOf(publishedAtVariable); at != nil && s.columnOf(statusVariable) == nil && len(s.pairs) == 0 && len(at.samples) > 0 && at.countUnset() == 0 {
		s.warn("each sampled row has a time in %s. If the application sets it at insert, no row is ever published: then set %s=%s", at.SQL, publishedAtVariable, None)
	}
	for _, c := range givenUpNames.best(s.unused(), kindTime, kindBoolean) {
		s.warn("the relay ignores %s, so it also publishes rows that are cancelled or given up, after the first start too. "+
			"Mark or delete the present ones, and let the application do so whenever it cancels a row", c.SQL)
	}
	for _, c := range holdNames.best(s.unused(), kindTime) {
		s.warn("the relay takes %s for a poller's lease, and doesn't wait for it. If the application sets it to delay a row, name it in %s", c.SQL, dueVariable)
	}
	for _, c := range filter(s.unused(), func(c *column) bool { return expiryNames.has(c.Name) }) {
		s.warn("the relay neither obeys nor writes %s. If your cleanup needs a time there in published rows, set OUTBOX_RETENTION instead", c.SQL)
	}
	for _, c := range filter(s.table.Columns, func(c *column) bool {
		return listenerNames.has(c.Name) && !c.isBookkeeping() && !c.is(kindTime, kindBoolean, kindJSON) && !s.pairsCover(c)
	}) {
		s.warn("the relay takes every row, whatever %s says. If some rows are for another listener or destination, they are published and never reach it", c.SQL)
	}
}
