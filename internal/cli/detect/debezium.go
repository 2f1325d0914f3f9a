package detect

// This file is for an outbox that Debezium's event router publishes. Elsewhere in this package, "the poller" includes Debezium.

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"outbox-relay/internal/ops/readers"
	"outbox-relay/internal/postgres"
)

const (
	// debeziumHeaderPrefix begins the headers that describe Debezium's own process, and not the event.
	debeziumHeaderPrefix = "__debezium."
	debeziumPage         = "docs/debezium.md"
	debeziumRecipe       = debeziumPage + "#the-same-messages"
)

// debeziumNames matches the usual names of Debezium's slot, and its application_name.
var debeziumNames = regexp.MustCompile(`(?i)debezium|dbz`)

var debeziumHandover = Advice{
	What: "Debezium seems to publish this table. Events that commit between its stop and the relay's first start would be lost",
	Steps: []string{
		"Before migrate, restart Debezium with " + readers.DebeziumSetting,
		"With a pause: stop the writers, write one last event, and wait until the stream has it. Stop Debezium, and start the relay. " +
			"Resume the writers once the relay is streaming.",
		"The details, a switch without a pause, and the way back are in " + debeziumPage,
		"If a poller publishes this table, follow docs/switching.md instead: it may not have sent all existing rows.",
	},
}

// recognizeDebezium decides whether the relay replaces Debezium. It must run after chooseMarker and chooseAttributes.
func (s *survey) recognizeDebezium(ctx context.Context) error {
	s.proposal.ReplacesDebezium = s.isPublishedByDebezium(ctx)
	if !s.proposal.ReplacesDebezium {
		return nil
	}
	if slices.ContainsFunc(s.listOriginals(), (*message).hasDebeziumHeaders) {
		s.warn("the relay doesn't send the headers %s*, which describe Debezium's own process: check that no consumer reads them", debeziumHeaderPrefix)
	}
	s.forgetRowsBeforeTrigger()
	return nil
}

// isPublishedByDebezium prefers the evidence of paired messages. A slot alone proves little, since a connector for other
// tables can run next to a poller.
func (s *survey) isPublishedByDebezium(ctx context.Context) bool {
	hasRowsToDelete := s.user.Given(afterVariable) == "delete" && s.hasRow(ctx, "true") // they wait for a poller
	switch {
	case slices.ContainsFunc(s.pairs, (*message).hasDebeziumHeaders):
		return true
	case s.mapping().HasMarker(), hasRowsToDelete, slices.ContainsFunc(s.pairs, (*message).hasPollerHeaders):
		return false
	}
	// If a catalog can't be read, the user gets the steps for a poller.
	slots, _ := readers.ListSlots(ctx, s.conn, s.slot)
	hasConnector := slices.ContainsFunc(s.listOriginals(), (*message).hasDebeziumHeaders) || slices.ContainsFunc(slots, func(slot readers.Slot) bool {
		return !slot.IsRelay && debeziumNames.MatchString(slot.Name+" "+slot.Application)
	})
	if !hasConnector {
		return false
	}
	hasRouterColumns := s.columnOf(aggregateTypeVariable) != nil && s.columnOf(aggregateIDVariable) != nil
	isInPublication, _ := postgres.Value[bool](ctx, s.conn, isInPublicationSQL, s.table.SQL, hasRouterColumns)
	return isInPublication
}

// isInPublicationSQL is true if a publication lists the table $1 and publishes updates, which the relay's own doesn't.
// If $2 is true, one that publishes only inserts counts, too, and so does one of all tables or of a schema.
const isInPublicationSQL = `select exists (select from pg_publication_rel join pg_publication p on p.oid = prpubid
		where prrelid = to_regclass($1) and (pubupdate or $2))
	or $2 and exists (select from pg_publication p where puballtables or p.oid in (select pnpubid from pg_publication_namespace))`

func isDebeziumHeader(name string) bool { return strings.HasPrefix(name, debeziumHeaderPrefix) }

func (m *message) hasDebeziumHeaders() bool {
	for name := range m.Header {
		if isDebeziumHeader(name) {
			return true
		}
	}
	return false
}

// hasPollerHeaders reports whether the headers rule out Debezium, which sends either no headers, or headers that include id.
func (m *message) hasPollerHeaders() bool { return len(m.Header) > 0 && m.Header["id"] == nil }

// forgetRowsBeforeTrigger leaves out the rows that are older than the manual's trigger. The relay won't publish them, and the user shouldn't
// fill their new columns, since Debezium's router warns or fails at each UPDATE.
func (s *survey) forgetRowsBeforeTrigger() {
	added := filter(s.table.Columns, (*column).isFromRecipe)
	if len(added) == 0 {
		return
	}
	isFilled := func(r row) bool { return slices.ContainsFunc(added, func(c *column) bool { return r[c] != "" }) }
	hasFilledRow := func(m *message) bool { return isFilled(m.row) }
	s.rows = filter(s.rows, isFilled)
	s.pairs = filter(s.pairs, hasFilledRow)
	s.copies = filter(s.copies, hasFilledRow)
}

// guessRouterSubject returns the router's default subject, if a stream has a message on it, or names it.
func (s *survey) guessRouterSubject() guess {
	const prefix = "outbox.event."
	isKnown := slices.ContainsFunc(s.streams, func(st *stream) bool {
		return slices.ContainsFunc(st.listKnownSubjects(), func(subject string) bool { return strings.HasPrefix(subject, prefix) })
	})
	if !isKnown || s.columnOf(aggregateTypeVariable) == nil {
		return guess{}
	}
	return guess{value: prefix + "{aggregate_type>}", reason: "the default of Debezium's router; check that its route.by.field is the aggregate type"}
}

// pointToDebeziumRecipe replaces the general remedies for a body or header that differs.
func (c *Comparison) pointToDebeziumRecipe() {
	for _, difference := range c.Differences {
		if step := difference.Steps[0]; step == bodyRemedy || step == headerRemedy {
			difference.Steps[0] = "Debezium's converter encodes bodies and headers as JSON. A trigger can do the same: " + debeziumRecipe
		}
	}
}
