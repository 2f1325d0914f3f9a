package detect

import (
	"bytes"
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/event/header"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/sink/streamview"
)

// This file derives the id, the body, the headers and the marker's values from the pairs.

// learnID returns the column that the poller sends as Nats-Msg-Id, by which the relay recognizes rows that are published and unmarked.
func (s *survey) learnID() []*column {
	return filter(s.table.idCandidates(), func(c *column) bool {
		return c.Unique && !c.Nullable && s.explainsAll(func(m *message) bool { return m.row[c] == m.Header.Get("Nats-Msg-Id") })
	})
}

// sendableColumns returns the columns that a message can be made of: first those with a role, and last those that are named like a
// poller's bookkeeping.
func (s *survey) sendableColumns() []*column {
	columns := filter(slices.Concat(filter(s.table.Columns, func(c *column) bool { return s.roles[c] != "" }), s.unused()), func(c *column) bool {
		return s.roles[c] != statusVariable && s.roles[c] != publishedAtVariable
	})
	return slices.Concat(filter(columns, func(c *column) bool { return !bookkeepingNames.has(c.Name) }),
		filter(columns, func(c *column) bool { return bookkeepingNames.has(c.Name) && s.mayBeSent(c) }))
}

// listMemberNames returns the names in the bodies of the pairs.
func (s *survey) listMemberNames() (names []string) {
	for _, m := range s.pairs {
		names = slices.AppendSeq(names, maps.Keys(m.members))
	}
	return distinct(names)
}

// listHeaderNames returns the names in the headers of the pairs.
func (s *survey) listHeaderNames() (names []string) {
	for _, m := range s.pairs {
		names = append(names, m.listHeaders()...)
	}
	return slices.CompactFunc(distinct(names), strings.EqualFold)
}

// findSource returns the column that has the value of a member or header in every pair; nil if there is none. valueOf returns
// nothing for a value that is absent or null. Columns whose type fits come first.
func (s *survey) findSource(name string, taken headerList, fits func(*column) bool, valueOf func(*message) string) *column {
	isEmpty := s.explainsAll(func(m *message) bool { return valueOf(m) == "" })
	found := filter(s.sendableColumns(), func(c *column) bool {
		return !taken.has(c) && (!isEmpty || c.isNamed(name)) && s.explainsAll(func(m *message) bool { return s.isSameValue(c, m.row[c], valueOf(m)) })
	})
	isNamed := func(c *column) bool { return c.isNamed(name) }
	if slices.ContainsFunc(found, isNamed) { // then a column with another role has the value only by chance
		found = filter(found, func(c *column) bool { return isNamed(c) || s.roles[c] == "" })
	}
	found = prefer(prefer(found, fits), isNamed)
	if len(found) == 0 || name == "" || strings.ContainsAny(name, ",*\r\n") {
		return nil
	}
	return found[0]
}

// givesString reports whether the column becomes a string as a member of the payload.
func (c *column) givesString() bool {
	return c.is(kindText, kindEnum, kindUUID, kindTime, kindDate, kindBytes)
}

// isSameValue allows for another layout of JSON, and for a time with fewer digits.
func (s *survey) isSameValue(c *column, stored, sent string) bool {
	if c.is(kindTime) {
		at, err := pgtime.Parse(string(pgtime.ToUTC([]byte(stored), s.zone)))
		sentAt, unreadable := time.Parse(time.RFC3339Nano, sent)
		if err == nil && unreadable == nil {
			return at.Sub(sentAt).Abs() < time.Millisecond || at.Truncate(time.Second).Equal(sentAt)
		}
	}
	return stored == sent || !c.is(kindInteger) && isSameJSON([]byte(stored), []byte(sent))
}

// learnPayload returns the columns that are the body in every pair.
func (s *survey) learnPayload() []*column {
	return filter(s.sendableColumns(), func(c *column) bool {
		return c.is(kindJSON, kindText, kindBytes) && s.explainsAll(func(m *message) bool { return s.isSameValue(c, m.row[c], string(m.Payload)) })
	})
}

// findClosestBody returns a column that is the body except for a mistake, such as a trigger's: some rows lack it, or some of its
// members have other values. It returns nil if there is none.
func (s *survey) findClosestBody() *column {
	isBody := func(c *column, m *message) bool {
		return m.row[c] != "" && s.isSameValue(c, m.row[c], string(m.Payload))
	}
	hasMembersOfBody := func(c *column, m *message) bool {
		return len(m.members) > 0 && maps.EqualFunc(parseMembers([]byte(m.row[c])), m.members, func(_, _ json.RawMessage) bool { return true })
	}
	for _, resembles := range []func(*column, *message) bool{isBody, hasMembersOfBody} {
		found := filter(s.sendableColumns(), func(c *column) bool {
			return c.is(kindJSON, kindText, kindBytes) && s.isShownByPairs(c) &&
				s.explainsAll(func(m *message) bool { return m.row[c] == "" || resembles(c, m) })
		})
		if len(found) > 0 {
			return prefer(prefer(found, (*column).isFromRecipe), func(c *column) bool { return payloadNames.has(c.Name) })[0]
		}
	}
	return nil
}

// isSentAsHeaders reports whether paired rows have members in the column, and the poller has sent each as a header.
func (s *survey) isSentAsHeaders(c *column) bool {
	hasMembers := false
	for _, m := range s.pairs {
		for name, value := range parseMembers([]byte(m.row[c])) {
			if string(value) != "null" && string(header.FormatJSON(value)) != m.Header.Get(name) {
				return false
			}
			hasMembers = true
		}
	}
	return hasMembers
}

// learnEnvelope returns the members of the body that columns or constants explain. It returns none if they would leave out the table's payload.
func (s *survey) learnEnvelope(payloads []*column) (members headerList) {
	for _, name := range s.listMemberNames() {
		isString := slices.ContainsFunc(s.pairs, func(m *message) bool { return bytes.HasPrefix(m.members[name], []byte(`"`)) })
		fits := func(c *column) bool { return c.givesString() == isString }
		c := s.findSource(name, members, fits, func(m *message) string {
			if value := m.members[name]; value != nil && string(value) != "null" {
				return string(header.FormatJSON(value))
			}
			return ""
		})
		if c != nil {
			members = append(members, listedHeader{column: c, name: name})
		} else if constant, ok := s.findConstant(name, func(m *message) []byte { return m.members[name] }); ok {
			members = append(members, constant)
		}
	}
	if len(payloads) == 0 {
		payloads = s.table.Columns
	}
	if !slices.ContainsFunc(payloads, members.has) {
		return nil
	}
	return members
}

// learnHeaders returns the columns that give the poller's headers, by their values or their members, and the constants.
func (s *survey) learnHeaders() (list headerList) {
	for _, name := range s.listHeaderNames() {
		holders := filter(s.sendableColumns(), func(c *column) bool {
			return (!payloadNames.has(c.Name) || s.isSentAsHeaders(c)) && s.roles[c] != payloadVariable && s.explainsAll(func(m *message) bool {
				value := parseMembers([]byte(m.row[c]))[name]
				return value == nil && m.Header[name] == nil || value != nil && string(header.FormatJSON(value)) == m.Header.Get(name)
			}) && c.checkAsHeader(header.Members) == nil
		})
		fits := func(c *column) bool { return c.checkAsHeader(name) == nil }
		switch c := s.findSource(name, list, fits, func(m *message) string { return m.Header.Get(name) }); {
		case header.IsReserved(name) && name != header.TTL, !header.IsLegalName(name):
		case slices.Contains(holders, s.columnOf(headerObjectVariable)), slices.ContainsFunc(holders, list.has):
		case len(holders) > 0:
			list = append(list, listedHeader{column: holders[0], name: header.Members})
		case c != nil && fits(c):
			list = append(list, listedHeader{column: c, name: name})
		default:
			if constant, ok := s.findConstant(name, func(m *message) []byte { return m.quoteHeader(name) }); ok {
				list = append(list, constant)
			}
		}
	}
	return list
}

// quoteHeader returns a header's value as JSON; nil unless the message has it once.
func (m *message) quoteHeader(name string) []byte {
	if len(m.Header[name]) != 1 {
		return nil
	}
	quoted, _ := json.Marshal(m.Header.Get(name)) // a string can't fail
	return quoted
}

// markingTime is how long a running poller may take to mark a row that it has published.
const markingTime = 5 * time.Second

// learnStates returns the meanings that the pairs give to values of the status. The value of all paired rows is published. The only other
// one is pending, if just the newest rows have it; but a number above the published one, or below zero, is more likely a failure.
func (s *survey) learnStates(status *column, tallies []tally) map[string]state {
	marked := prefer(s.pairs, func(m *message) bool { return time.Since(m.Stored) > markingTime })
	sent := listValues(rowsOf(marked), status)
	others := filter(tallies, func(t tally) bool { return !slices.Contains(sent, t.Value) })
	if len(sent) != 1 || slices.Contains(splitValues(s.user.Given(pendingVariable)), sent[0]) ||
		slices.ContainsFunc(others, func(t tally) bool { return classify(status, t) == published }) {
		return nil
	}
	states := map[string]state{sent[0]: published}
	if len(others) != 1 {
		return states
	}
	other := others[0].Value
	newestSent := slices.IndexFunc(s.rows, func(r row) bool { return r[status] == sent[0] })
	switch {
	case s.table.insertOrder() == "ctid":
	case slices.Contains(listValues(s.rows[newestSent:], status), other):
		return nil // those may be the published rows, and the paired ones still unmarked
	case !status.is(kindInteger) || !strings.HasPrefix(other, "-") && streamview.CompareIDs(other, sent[0]) < 0:
		states[other] = pending
	}
	return states
}
