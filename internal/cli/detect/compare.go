package detect

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/base/quote"
)

// Comparison is a message of the poller and the relay's for the same row, as text, with the differences among all pairs.
type Comparison struct {
	ID, Stream    string
	Poller, Relay string
	Warnings      []string
}

// PairedIDs returns the ids of the rows whose messages were found in NATS.
func (p Proposal) PairedIDs() []string { return listValues(rowsOf(p.pairs), p.id) }

// Compare takes the relay's messages by their rows' ids, as sink.Preview prints them, or else why the row would be parked. It
// shows the newest pair that differs, or the newest of all. ID is empty if there is none.
func (p Proposal) Compare(previews map[string]string) (result Comparison) {
	isReported := map[string]bool{}
	for _, m := range slices.Backward(p.pairs) {
		preview, exists := previews[m.row[p.id]]
		if !exists { // the poller has deleted it meanwhile
			continue
		}
		ours := parsePreview(preview)
		differences := m.listDifferences(ours, preview)
		if result.ID == "" || len(differences) > 0 && len(result.Warnings) == 0 {
			result = Comparison{ID: m.row[p.id], Stream: m.stream.Config.Name, Poller: m.format(ours), Relay: preview}
		}
		for _, d := range differences {
			if key := m.stream.Config.Name + " " + d.kind; !isReported[key] && len(result.Warnings) < mostWarnings {
				isReported[key] = true
				result.Warnings = append(result.Warnings, fmt.Sprintf("consumers of %s in stream %s will notice: %s", m.Subject, m.stream.Config.Name, d.kind+d.detail))
			}
		}
	}
	return result
}

const mostWarnings = 40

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

// difference is reported once for each stream and kind, with the detail of one pair.
type difference struct{ kind, detail string }

func (m *message) listDifferences(ours *nats.Msg, preview string) (found []difference) {
	if ours == nil {
		return []difference{{"the relay doesn't publish such a row. ", preview}}
	}
	if m.stream.transform(ours.Subject) != m.Subject || !m.stream.has(ours.Subject) {
		found = append(found, difference{"the relay sends such a row on another subject, ", ours.Subject})
	}
	const laterHeaders = 150 // bytes that a preview lacks, at most
	if size, limit := len(preview)+laterHeaders, m.stream.Stream.MaxMsgSize; size > m.stream.maxPayload || limit > 0 && size > limit {
		found = append(found, difference{kind: "with the relay's headers, such a row can exceed max_payload or max_msg_size, and is then parked"})
	}
	if normalizeJSON(ours.Data) != normalizeJSON(m.Payload) {
		found = append(found, m.compareMembers(parseMembers(ours.Data))...)
	}
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		switch other := filter(slices.Collect(maps.Keys(ours.Header)), func(n string) bool { return strings.EqualFold(n, name) }); {
		case strings.HasPrefix(name, "Nats-Expected-"), slices.Equal(ours.Header[name], m.Header[name]): // the former are for the server
		case ours.Header[name] != nil, name == "Nats-Msg-Id":
			found = append(found, difference{kind: "the header " + name + " gets another value"})
		case len(other) > 0:
			found = append(found, difference{kind: "the header " + name + " is spelled " + other[0] + ", and NATS tells these apart"})
		default:
			found = append(found, difference{kind: "the relay doesn't send the header " + name})
		}
	}
	return found
}

// compareMembers describes bodies that differ.
func (m *message) compareMembers(ours map[string]json.RawMessage) (found []difference) {
	var lacking []string
	for _, name := range slices.Sorted(maps.Keys(m.members)) {
		if value, theirs := ours[name], m.members[name]; value == nil {
			lacking = append(lacking, name)
		} else if normalizeJSON(value) != normalizeJSON(theirs) {
			found = append(found, difference{"the body's member " + name, fmt.Sprintf(" is %.60s instead of %.60s", value, theirs)})
		}
	}
	if len(lacking) > 0 {
		found = append(found, difference{"the relay's body lacks ", quote.Cut(strings.Join(lacking, ", "))})
	}
	if added := filter(slices.Sorted(maps.Keys(ours)), func(name string) bool { return m.members[name] == nil }); len(added) > 0 && m.members != nil {
		found = append(found, difference{"the relay's body also has ", quote.Cut(strings.Join(added, ", "))})
	}
	if len(found) == 0 {
		return []difference{{kind: "the relay sends another body"}}
	}
	return found
}

// format prints the message like sink.Preview. A header that the row doesn't explain can be a secret, so only its name is printed.
func (m *message) format(ours *nats.Msg) string {
	text := "Subject: " + m.Subject + "\n"
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		value := m.Header.Get(name)
		if (ours == nil || ours.Header.Get(name) != value) && !slices.Contains(slices.Collect(maps.Values(m.row)), value) {
			value = "(not shown)"
		}
		text += name + ": " + value + "\n"
	}
	return text + "\n" + string(m.Payload)
}
