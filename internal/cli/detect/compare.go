package detect

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event/header"
)

// Comparison is the result of holding the relay's messages against the poller's.
type Comparison struct {
	Pairs       int      // how many messages were compared with the relay's for the same row
	Example     Example  // the newest pair that differs, or else the newest of all
	Differences []Advice // that consumers will notice
	// HasEmptyBody says that the poller has sent a row without a body.
	HasEmptyBody bool
	// Obstacle says why there are no pairs, or too few, and Remedy how to get more.
	Obstacle, Remedy string

	isReported map[string]bool
}

// Example is a message of the poller and the relay's for the same row, as text.
type Example struct {
	ID, Stream    string
	Poller, Relay string
}

// ComparedIDs returns the ids of the rows whose messages Compare needs.
func (p Proposal) ComparedIDs() []string {
	s := p.evidence
	return listValues(append(rowsOf(s.pairs), s.sampleUnpairedRows()...), s.columnOf(idVariable))
}

// Compare takes the relay's messages by their rows' ids, as message.Preview prints them, or else why the row would be parked.
func (p Proposal) Compare(previews map[string]string) Comparison {
	s := p.evidence
	result := Comparison{isReported: map[string]bool{}}
	for _, m := range slices.Backward(slices.Concat(s.copies, s.pairs)) {
		id := m.row[s.columnOf(idVariable)]
		preview, exists := previews[id]
		if !exists { // the poller has deleted it meanwhile
			continue
		}
		ours := parsePreview(preview)
		differences := s.listDifferences(m, ours, preview)
		if result.Pairs == 0 || len(differences) > 0 && len(result.Differences) == 0 {
			result.Example = Example{ID: id, Stream: m.stream.Config.Name, Poller: m.format(ours), Relay: preview}
		}
		result.Pairs++
		result.HasEmptyBody = result.HasEmptyBody || len(m.Payload) == 0
		result.add(m, differences...)
	}
	s.compareCounters(&result)
	s.compareUnpaired(previews, &result)
	if p.ReplacesDebezium {
		result.pointToDebeziumRecipe()
	}
	if result.Pairs < fewestPairs {
		result.Obstacle, result.Remedy = s.explainLackOfPairs(result.Pairs)
	}
	return result
}

// add reports each kind of difference once for each stream.
func (c *Comparison) add(m *message, differences ...difference) {
	const most = 40
	for _, d := range differences {
		key := m.stream.Config.Name + " " + d.kind
		if c.isReported[key] || len(c.Differences) == most {
			continue
		}
		c.isReported[key] = true
		what := fmt.Sprintf("consumers of %s in stream %s will notice: %s", m.Subject, m.stream.Config.Name, d.kind+d.detail)
		c.Differences = append(c.Differences, Advice{What: what, Steps: []string{d.remedy}})
	}
}

// parsePreview returns nil for a row that would be parked.
func parsePreview(preview string) *nats.Msg {
	head, body, _ := strings.Cut(preview, "\n\n")
	lines := strings.Split(head, "\n")
	subject, isMessage := strings.CutPrefix(lines[0], "Subject: ")
	if !isMessage {
		return nil
	}
	m := &nats.Msg{Subject: subject, Header: nats.Header{}, Data: []byte(body)}
	for _, line := range lines[1:] {
		name, value, _ := strings.Cut(line, ": ")
		m.Header.Add(name, strings.TrimSpace(value))
	}
	return m
}

// difference is one thing that consumers will notice. Its detail is that of one message.
type difference struct{ kind, detail, remedy string }

const messageID = "Nats-Msg-Id"

// The remedies of differences.
const (
	fillWithSQL   = "let a trigger fill a column: docs/switching.md#everything-else-is-sql"
	subjectRemedy = "If no " + subjectVariable + " gives the poller's, " + fillWithSQL
	bodyRemedy    = "If no columns or constants in OUTBOX_PAYLOAD_COLUMNS give the poller's, " + fillWithSQL
	headerRemedy  = "If no column or constant in " + headersVariable + " gives the poller's, " + fillWithSQL
)

var anotherBody = difference{kind: "the relay sends another body", remedy: bodyRemedy}

func anotherSubject(ours *nats.Msg) difference {
	return difference{kind: "the relay sends such a row on another subject, ", detail: ours.Subject, remedy: subjectRemedy}
}

func (s *survey) listDifferences(m *message, ours *nats.Msg, preview string) (found []difference) {
	if ours == nil {
		return []difference{{kind: "the relay doesn't publish such a row. ", detail: preview, remedy: "To send a corrected value, " + fillWithSQL}}
	}
	if !m.hasSubject(ours.Subject) {
		found = append(found, anotherSubject(ours))
	}
	const laterHeaders = 150 // bytes that a preview lacks, at most
	size := len(preview) + laterHeaders
	if limit := m.stream.Stream.MaxMsgSize; size > m.stream.maxPayload || limit > 0 && size > limit {
		found = append(found, difference{kind: "with the relay's headers, such a row can exceed max_payload or max_msg_size, and is then parked",
			remedy: "Raise that limit by 1 KiB."})
	}
	switch payload := s.columnOf(payloadVariable); {
	case isSameJSON(ours.Data, m.Payload):
	case payload != nil && m.row[payload] == "":
		found = append(found, difference{kind: "the relay sends an empty body for a row without a value in " + payload.SQL,
			remedy: "Fill " + payload.SQL + " in the existing rows, too: docs/switching.md#everything-else-is-sql"})
	default:
		found = append(found, m.compareMembers(parseMembers(ours.Data))...)
	}
	for _, name := range m.listHeaders() {
		if !slices.EqualFunc(ours.Header[name], m.Header[name], isSameText) {
			found = append(found, s.describeHeaderChange(name, ours))
		}
	}
	if s.hasSeveralTables() && m.Header.Get(messageID) != "" && !s.usesAnyStream() {
		found = append(found, difference{kind: "for rows of the other tables, " + messageID + " begins with the table's name",
			remedy: "That matters only to consumers that read it: let them cut off the name, or give each table a relay and a stream of its own."})
	}
	return append(found, m.compareContentMode(ours)...)
}

// hasSubject reports whether a message that is published on the subject would be stored like this one.
func (m *message) hasSubject(subject string) bool {
	return m.stream.has(subject) && m.stream.transform(subject) == m.Subject
}

// listHeaders returns the names of the headers that are meant for consumers.
func (m *message) listHeaders() []string {
	return filter(slices.Sorted(maps.Keys(m.Header)), func(name string) bool {
		return !strings.HasPrefix(name, "Nats-Expected-") && !isDebeziumHeader(name)
	})
}

// describeHeaderChange describes a header of the poller that the relay's message doesn't have in the same way.
func (s *survey) describeHeaderChange(name string, ours *nats.Msg) difference {
	d := difference{kind: "the relay doesn't send the header " + name, remedy: s.adviseOnHeader(name)}
	spellings := filter(slices.Collect(maps.Keys(ours.Header)), func(other string) bool { return strings.EqualFold(other, name) })
	switch {
	case ours.Header[name] != nil, name == messageID:
		d.kind = "the header " + name + " gets another value"
	case len(spellings) > 0:
		d.kind = "the header " + name + " is spelled " + spellings[0] + ", and NATS tells these apart"
	}
	return d
}

func (s *survey) adviseOnHeader(name string) string {
	switch {
	case name == messageID && s.usesAnyStream():
		return "That matters only to consumers that read it: give them Outbox-Id instead."
	case name == messageID:
		return "That matters only to consumers that read it. It has the value of " + idVariable + "; for another one, " + fillWithSQL
	case name == "ce-source":
		return "Set OUTBOX_SOURCE to the poller's value."
	case header.IsReserved(name) && strings.HasPrefix(name, "ce-"):
		return "It has the value of an OUTBOX_COLUMN_ variable; for another one, " + fillWithSQL
	case header.IsReserved(name) && name != header.TTL:
		return "No row can set this header: adapt the consumers first."
	}
	return headerRemedy
}

// compareContentMode finds the one additional header that changes what a message means.
func (m *message) compareContentMode(ours *nats.Msg) []difference {
	if !m.isStructuredEvent() || ours.Header.Get(specVersionHeader) == "" {
		return nil
	}
	return []difference{{kind: "with the relay's ce- headers, an SDK takes the CloudEvent in the body for the data", remedy: "Set OUTBOX_HEADERS=minimal."}}
}

// compareMembers describes bodies that differ.
func (m *message) compareMembers(ours map[string]json.RawMessage) (found []difference) {
	var lacking []string
	for _, name := range slices.Sorted(maps.Keys(m.members)) {
		switch theirs := m.members[name]; {
		case ours[name] == nil:
			lacking = append(lacking, name)
		case !isSameJSON(ours[name], theirs):
			detail := fmt.Sprintf(" is %.60s instead of %.60s", ours[name], m.hidePrivateMembers(theirs))
			found = append(found, difference{kind: "the body's member " + name, detail: detail, remedy: bodyRemedy})
		}
	}
	added := filter(slices.Sorted(maps.Keys(ours)), func(name string) bool { return m.members != nil && m.members[name] == nil })
	found = append(found, describeMemberNames(lacking, added)...)
	if len(found) == 0 {
		return []difference{anotherBody}
	}
	return found
}

// describeMemberNames returns at most one difference for the members that only the poller's body has, and only the relay's.
func describeMemberNames(lacking, added []string) []difference {
	d := difference{kind: "the relay's body lacks ", detail: quote.Cut(strings.Join(lacking, ", ")), remedy: bodyRemedy}
	switch {
	case len(lacking) == 0 && len(added) == 0:
		return nil
	case len(lacking) == 0:
		d.kind = "the relay's body also has "
	case len(added) > 0:
		d.detail += "; it also has "
	}
	d.detail += quote.Cut(strings.Join(added, ", "))
	return []difference{d}
}

const notShown = "(not shown)"

// hidePrivateMembers returns a part of the body without the secrets that the poller has added to the row.
func (m *message) hidePrivateMembers(part []byte) []byte {
	stored := strings.Join(slices.Collect(maps.Values(m.row)), "\x00")
	for name, quoted := range m.members {
		if value := string(header.FormatJSON(quoted)); isPrivate(name, value) && !strings.Contains(stored, value) && value != "null" {
			part = bytes.ReplaceAll(part, quoted, []byte(notShown))
		}
	}
	return part
}

// format prints the message like message.Preview. A header that the row doesn't explain can be a secret, so only its name is printed.
func (m *message) format(ours *nats.Msg) string {
	text := "Subject: " + m.Subject + "\n"
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		value := m.Header.Get(name)
		if (ours == nil || !isSameText(ours.Header.Get(name), value)) && !slices.Contains(slices.Collect(maps.Values(m.row)), value) {
			value = notShown
		}
		text += name + ": " + value + "\n"
	}
	return text + "\n" + string(m.hidePrivateMembers(m.Payload))
}
