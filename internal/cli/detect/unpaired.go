package detect

// This file compares rows and messages that have no pair. Such a message can be a stranger's, so only its subject and the names
// of its members and headers are reported, and none of their values.

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/config"
	"outbox-relay/sink/route"
)

// sampleUnpairedRows returns recent rows of each kind for which no message was found.
func (s *survey) sampleUnpairedRows() []row {
	const rowsOfKind = 20
	if len(s.rows) == 0 {
		return nil
	}
	routing := s.routingColumns()
	taken := map[string]int{}
	for _, m := range s.pairs {
		taken[m.row.join(routing)] = rowsOfKind
	}
	var sample []row
	for _, r := range s.rows {
		if kind := r.join(routing); taken[kind] < rowsOfKind {
			taken[kind]++
			sample = append(sample, r)
		}
	}
	return sample
}

// compareUnpaired compares the relay's messages for such rows with those that the streams have on the same subjects.
func (s *survey) compareUnpaired(previews map[string]string, result *Comparison) {
	bySubject := map[string][]*nats.Msg{}
	rowOfSubject := map[string]row{}
	for _, r := range s.sampleUnpairedRows() {
		if ours := parsePreview(previews[r[s.columnOf(idVariable)]]); ours != nil {
			bySubject[ours.Subject] = append(bySubject[ours.Subject], ours)
			rowOfSubject[ours.Subject] = r
		}
	}
	messages := s.listOriginals()
	for _, subject := range slices.Sorted(maps.Keys(bySubject)) {
		ours := bySubject[subject]
		theirs := filter(messages, func(m *message) bool { return m.hasSubject(subject) })
		switch {
		case len(theirs) == 0 && len(s.pairs) == 0:
			s.compareSubject(rowOfSubject[subject], ours[0], messages, result)
		case len(theirs) > 0 && !slices.ContainsFunc(theirs, func(m *message) bool { return m.row != nil }):
			result.add(theirs[0], s.compareNames(theirs, ours)...)
		}
	}
}

// compareSubject looks for a message whose subject ends in the row's topic or type, and isn't the relay's. If a stream takes the relay's
// subject, or the user has named one, only its messages count.
func (s *survey) compareSubject(r row, ours *nats.Msg, messages []*message, result *Comparison) {
	target := s.user.Given(streamVariable)
	if st := s.findStream(ours.Subject); st != nil {
		target = st.Config.Name
	}
	for _, c := range s.routingColumns() {
		for _, m := range messages {
			prefix, endsInValue := strings.CutSuffix("."+m.Subject, "."+r[c])
			if !endsInValue || target != "" && target != m.stream.Config.Name || s.differsOnlyInValues(m, ours) {
				continue
			}
			d := anotherSubject(ours)
			template := (prefix + ".{" + c.Name + ">}")[1:]
			d.remedy = "If that message is your poller's, " + subjectVariable + "=" + quote.Shell(template) + " gives its subject."
			result.add(m, d)
			return
		}
	}
}

// differsOnlyInValues reports whether the template can give the message's subject to a row with another aggregate or tenant.
func (s *survey) differsOnlyInValues(m *message, ours *nats.Msg) bool {
	_, pattern, _ := config.ParseSubject(s.valueOf(subjectVariable))
	return pattern != ">" && route.Overlaps(pattern, m.Subject) && strings.Count(m.Subject, ".") == strings.Count(ours.Subject, ".")
}

// compareNames reports the names that all messages of one side have, and none of the other.
func (s *survey) compareNames(theirs []*message, ours []*nats.Msg) (found []difference) {
	var theirMembers, ourMembers, theirHeaders, ourHeaders nameLists
	for _, m := range theirs {
		theirMembers = append(theirMembers, slices.Sorted(maps.Keys(m.members)))
		theirHeaders = append(theirHeaders, m.listHeaders())
	}
	for _, m := range ours {
		ourMembers = append(ourMembers, slices.Sorted(maps.Keys(parseMembers(m.Data))))
		ourHeaders = append(ourHeaders, slices.Collect(maps.Keys(m.Header)))
	}
	found = describeMemberNames(theirMembers.listExclusive(ourMembers), ourMembers.listExclusive(theirMembers))
	if len(found) > 0 && len(slices.Concat(theirMembers...)) == 0 {
		found = []difference{anotherBody}
	}
	for _, name := range theirHeaders.listExclusive(ourHeaders) {
		found = append(found, s.describeHeaderChange(name, ours[0]))
	}
	return append(found, theirs[0].compareContentMode(ours[0])...)
}

// nameLists has the names of the members or headers for each of some messages.
type nameLists [][]string

// listExclusive returns the names that each of the lists has, and none of the others.
func (lists nameLists) listExclusive(others nameLists) []string {
	return filter(lists[0], func(name string) bool {
		hasName := func(names []string) bool { return slices.Contains(names, name) }
		return len(filter(lists, hasName)) == len(lists) && !slices.ContainsFunc(others, hasName)
	})
}

// explainLackOfPairs says why init has so few pairs, and how to get more. The remedy is empty if there is no poller to compare with.
func (s *survey) explainLackOfPairs(pairs int) (obstacle, remedy string) {
	const again = ", and run init again"
	const byHand = "check that your consumers expect the subject, body and headers above"
	switch {
	case pairs > 0:
		return fmt.Sprintf("a constant needs %d pairs of a row and its message", fewestPairs), "let " + s.proposal.PredecessorName() + " send a few more events"
	case s.user.Given(natsVariable) == "":
		return natsVariable + " isn't set", "if you have consumers, set " + natsVariable + again
	case s.natsErr != nil && !s.lacksJetStream():
		return "it couldn't read the streams", "correct NATS's URL, user or permissions" + again
	case s.table.HidesRows:
		return "row level security hides the rows", "take a role with BYPASSRLS" + again
	case len(s.findEmptiedStreams()) > 0:
		return "stream " + quote.Cut(listStreams(s.findEmptiedStreams())) + " removes consumed messages", "pause a consumer until a few messages wait" + again
	case len(s.streams) > 0 && len(s.rows) == 0 && s.hasSeveralTables() && len(s.relays) == 0:
		return "the first table has no rows", "list a table with rows first" + again
	case s.proposal.ReplacesDebezium:
		return "no recent message has its row in the table", "write a few events without deleting their rows" + again + "; or compare by hand, with " + debeziumRecipe
	case len(s.streams) > 0 && len(s.rows) == 0:
		return "the table has no rows", "pause the poller until a few rows wait" + again
	case len(s.streams) == 0, s.valueOf(subjectsVariable) != "" && len(s.findTargets()) == 0:
		return "no stream keeps them", byHand + "; or create the stream, let the poller send a few events" + again
	case s.valueOf(afterVariable) == "delete":
		return "the poller deletes its rows, which leaves no pair", byHand
	}
	return "no recent message could be paired with a row", byHand + "; or let the poller catch up and send a few events" + again
}

// findTargets returns the streams that take the subjects of recent rows.
func (s *survey) findTargets() []*stream {
	subjects := s.renderSubjects(s.valueOf(subjectVariable), s.rows...)
	return filter(s.streams, func(st *stream) bool { return slices.ContainsFunc(subjects, st.has) })
}

// findEmptiedStreams returns the streams that may be the poller's, and whose consumers have left hardly a message.
func (s *survey) findEmptiedStreams() []*stream {
	targets := s.findTargets()
	if len(targets) == 0 {
		targets = s.streams
	}
	return filter(targets, func(st *stream) bool { return st.Stream.RemovesConsumed && len(st.messages) < fewestPairs })
}
