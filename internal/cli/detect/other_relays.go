package detect

// This file keeps a new relay away from the streams that belong to other relays.

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/config"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

// findDefaultSubject returns the template that the relay uses without OUTBOX_SUBJECT. It has aggregate_type and event_type
// only if the table has them.
func (s *survey) findDefaultSubject() string {
	template := "events"
	if s.table == nil || s.columnOf(aggregateTypeVariable) != nil {
		template += ".{aggregate_type}"
	}
	if s.table == nil || s.columnOf(eventTypeVariable) != nil {
		template += ".{event_type}"
	}
	return template
}

// separateTakenStreams moves the streams of other relays to s.takenStreams, so that no guess takes one for the poller's. A stream stays
// if it has the poller's messages, or if this database has a checkpoint: after a restore, our own stream has another owner.
func (s *survey) separateTakenStreams() {
	if len(s.relays) > 0 || s.usesAnyStream() {
		return
	}
	isTaken := func(st *stream) bool {
		_, slot := st.Owner()
		hasPair := slices.ContainsFunc(s.pairs, func(m *message) bool { return m.stream == st })
		return st.Faults.Owner != nil && !hasPair && !devname.IsSlot(slot) // dev gives its stream back
	}
	s.takenStreams = filter(s.streams, isTaken)
	s.streams = slices.DeleteFunc(s.streams, isTaken)
}

// avoidTakenStreams replaces a proposed stream or subject that another relay has. It only warns of those that the user has set.
func (s *survey) avoidTakenStreams(context.Context) error {
	name := cmp.Or(s.valueOf(streamVariable), defaultStream)
	template := cmp.Or(s.valueOf(subjectVariable), s.findDefaultSubject())
	_, pattern, err := config.ParseSubject(template)
	if err != nil || s.usesAnyStream() { // the configuration's own check reports a wrong template
		return nil
	}
	ownName, ownTemplate := config.NameAfterDatabase(sink.StreamConfig{Name: name, Slot: s.slot}, template, s.conn.Config().Database)
	for _, st := range s.takenStreams {
		taken := "stream " + st.Config.Name + " belongs to another relay"
		if st.Config.Name == name {
			s.replaceUnlessGiven(streamVariable, ownName, taken)
		}
		overlaps := slices.ContainsFunc(st.Config.Subjects, func(theirs string) bool { return route.Overlaps(theirs, pattern) })
		if overlaps && pattern != ">" { // subjects that come from a column can't be predicted
			s.replaceUnlessGiven(subjectVariable, ownTemplate, taken+", and has the subjects "+strings.Join(st.Config.Subjects, ", "))
		}
	}
	return nil
}

// replaceUnlessGiven proposes the value instead of an earlier one. If the user has set the variable, it adds a warning instead.
func (s *survey) replaceUnlessGiven(variable, value, reason string) {
	if s.user.Given(variable) != "" {
		s.warn("%s, so this relay can't start with your %s: set %[2]s=%s", reason, variable, quote.Shell(value))
		return
	}
	s.proposal.Settings = filter(s.proposal.Settings, func(setting Setting) bool { return setting.Variable != variable })
	s.set(variable, value, reason)
}
