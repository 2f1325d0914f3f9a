package detect

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"outbox-relay/internal/event/header"
	"outbox-relay/sink/streamview"
)

// message is a recent message of a stream.
type message struct {
	*streamview.Message
	stream  *stream
	members map[string]json.RawMessage // of its body; nil: that is no JSON object
	row     row                        // that it was made of; nil: it has no pair
	// hasKnownPayload says that rows have its payload, even if that is too common for a pair.
	hasKnownPayload bool
}

var deadLetters = regexp.MustCompile(`(?i)(^|[._-])(dlq|dead[._-]?letters?)($|[._-])`)

// isOriginal is false for a relay's message, for a copy that JetStream has made, and for a dead letter.
func (m *message) isOriginal() bool {
	return m.Header.Get("Outbox-Position")+m.Header.Get("Nats-Stream-Source")+m.Header.Get("Nats-Stream") == "" &&
		!deadLetters.MatchString(m.stream.Config.Name+"."+m.Subject)
}

// ownIDNames name a message's own id. A reaction to an event has the event's id under another name, such as causation-id.
var ownIDNames = words(`x?(nats|ce|mt)?` + noun + `*(id|uuid)|x?(idempotency|dedup(lication)?)(key|id)`)

// listIDs returns the values that the message has as its id, in its headers and optionally in its body.
func (m *message) listIDs(c *column, inBody bool) (ids []string) {
	for name := range m.Header {
		if ownIDNames.has(name) || c.isNamed(name) && idNames.has(name) {
			ids = append(ids, m.Header.Get(name))
		}
	}
	for name, value := range m.members {
		if inBody && (ownIDNames.has(name) || c.isNamed(name) && idNames.has(name)) {
			ids = append(ids, string(header.FormatJSON(value)))
		}
	}
	return distinct(append(ids, findUUIDs(strings.Join(ids, " "))...)) // a poller can add a prefix
}

func (c *column) isNamed(name string) bool { return simplifyName(c.Name) == simplifyName(name) }

// listPayloads returns the body, and each member that could be the payload in an envelope.
func (m *message) listPayloads() []string {
	payloads := []string{normalizeJSON(m.Payload)}
	for _, value := range m.members {
		if text := header.FormatJSON(value); bytes.IndexAny(text, "{[") == 0 {
			payloads = append(payloads, normalizeJSON(text))
		}
	}
	return distinct(payloads)
}

// Weights of the evidence that a message was made of a row. A pair needs strong evidence, or two weak ones.
const (
	weak   = 1
	strong = 2
)

// pairUp gives messages their rows. pairs has the best message of each row, the oldest first, and copies those that are as good.
func pairUp(messages []*message, rows []row, ids, payloads []*column) (pairs, copies []*message) {
	index := newRowIndex(messages, rows, ids, payloads)
	var matches []match
	for _, m := range messages {
		if best := index.findRow(m); best.weight >= strong {
			matches = append(matches, best)
		}
	}
	slices.SortStableFunc(matches, func(a, b match) int { return cmp.Or(b.weight-a.weight, a.Stored.Compare(b.Stored)) })
	bestWeights := map[int]int{} // by row
	for _, m := range dropEchoes(matches) {
		m.row = rows[m.rowAt]
		switch bestWeights[m.rowAt] {
		case 0:
			pairs = append(pairs, m.message)
			bestWeights[m.rowAt] = m.weight
		case m.weight:
			copies = append(copies, m.message)
		}
	}
	slices.SortFunc(pairs, func(a, b *message) int { return a.Stored.Compare(b.Stored) })
	return pairs, copies
}

// match is a message with the row for which it has the most evidence.
type match struct {
	*message
	rowAt      int // in rowIndex.rows
	weight     int
	hasContent bool // it shares more than the id with the row
}

// dropEchoes leaves out the messages of consumers that reuse an event's id. Such a consumer shows when a row has two messages, of which
// only one has its content. Then no message on the other one's subject counts by its id alone.
func dropEchoes(matches []match) []match {
	isSent := map[int]bool{}
	for _, m := range matches {
		isSent[m.rowAt] = isSent[m.rowAt] || m.hasContent
	}
	hasEchoes := map[string]bool{}
	for _, m := range matches {
		hasEchoes[m.Subject] = hasEchoes[m.Subject] || isSent[m.rowAt] && !m.hasContent
	}
	return filter(matches, func(m match) bool { return m.hasContent || !hasEchoes[m.Subject] })
}

// rowIndex finds the positions of rows by their ids and payloads.
type rowIndex struct {
	rows      []row
	byID      map[*column]map[string][]int
	byPayload map[string][]int
	messages  map[string]int // how many have each payload
}

func newRowIndex(messages []*message, rows []row, ids, payloads []*column) rowIndex {
	index := rowIndex{rows, map[*column]map[string][]int{}, map[string][]int{}, map[string]int{}}
	for _, c := range ids {
		index.byID[c] = map[string][]int{}
	}
	isBody := map[string]bool{}
	for _, m := range messages {
		isBody[normalizeJSON(m.Payload)] = true
		for _, payload := range m.listPayloads() {
			index.messages[payload]++
		}
	}
	for i, r := range rows {
		for c, value := range r {
			if byID := index.byID[c]; byID != nil {
				byID[value] = append(byID[value], i)
				continue
			}
			value = normalizeJSON(value)
			isPayload := slices.Contains(payloads, c) || isBody[value] && c.is(kindJSON, kindText, kindBytes) && (classOf(c) == nil || c.holdsJSON())
			if isPayload && !slices.Contains(index.byPayload[value], i) {
				index.byPayload[value] = append(index.byPayload[value], i)
			}
		}
	}
	return index
}

func (x rowIndex) findRow(m *message) match {
	best := match{message: m}
	weights := x.weighPayloads(m)
	for i, weight := range x.weighIDs(m) {
		weights[i] += weight
	}
	for i, weight := range weights {
		if weight > best.weight || weight == best.weight && i < best.rowAt {
			best.rowAt = i
			best.weight = weight
		}
	}
	best.hasContent = best.weight >= strong && m.sharesContent(x.rows[best.rowAt])
	return best
}

// weighPayloads returns the evidence for each row that has the message's payload. It is strong only if that is rare and not trivial.
func (x rowIndex) weighPayloads(m *message) map[int]int {
	const mostCopies = 2
	const shortestPayload = len(`{"n":1}`)
	weights := map[int]int{}
	for _, payload := range m.listPayloads() {
		for _, i := range x.byPayload[payload] {
			m.hasKnownPayload = true
			weights[i] = max(weights[i], weak)
			if len(x.byPayload[payload]) == 1 && x.messages[payload] <= mostCopies && len(payload) >= shortestPayload {
				weights[i] = strong
			}
		}
	}
	return weights
}

// shortestLongID is the length from which an id can't be counted up, so that no stranger has it by chance.
const shortestLongID = 16

// weighIDs returns the evidence for each row whose id the message has. A long id is strong evidence as the message's own id. Elsewhere
// it may only name the message's cause, so there it counts only on a subject that the row names, and if nothing else is known.
func (x rowIndex) weighIDs(m *message) map[int]int {
	weights := map[int]int{}
	for c, byID := range x.byID {
		for _, id := range m.listIDs(c, x.byPayload[normalizeJSON(m.Payload)] == nil) {
			if found := byID[id]; len(found) == 1 {
				weights[found[0]] = max(weights[found[0]], weak)
				if len(id) >= shortestLongID || m.countColumns(x.rows[found[0]]) >= 3 {
					weights[found[0]] = strong
				}
			}
		}
	}
	if len(weights) > 0 || m.hasKnownPayload {
		return weights
	}
	for _, word := range m.listLongWords() {
		for _, byID := range x.byID {
			if found := byID[word]; len(found) == 1 && x.rows[found[0]].namesEndOf(m.Subject) {
				weights[found[0]] = strong
			}
		}
	}
	return weights
}

var (
	anyUUID  = regexp.MustCompile(`[[:xdigit:]]{8}(?:-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}`)
	longWord = regexp.MustCompile(fmt.Sprintf(`[\w-]{%d,}`, shortestLongID))
)

// listLongWords returns what could be a long id in the headers, or near the beginning of the body.
func (m *message) listLongWords() []string {
	const searchedBytes = 4 << 10
	text := fmt.Sprintf("%v %s", m.Header, m.Payload[:min(len(m.Payload), searchedBytes)])
	return append(longWord.FindAllString(text, -1), findUUIDs(text)...)
}

// findUUIDs returns the UUIDs in a text, as Postgres prints them.
func findUUIDs(text string) []string { return anyUUID.FindAllString(strings.ToLower(text), -1) }

// namesEndOf reports whether a value of the row is the subject, or its last tokens.
func (r row) namesEndOf(subject string) bool {
	for c, value := range r {
		if c.is(kindText, kindEnum) && (subject == value || strings.HasSuffix(subject, "."+value)) {
			return true
		}
	}
	return false
}

// sharesContent reports whether the body has a value of the row besides an id, or the name of a member.
func (m *message) sharesContent(r row) bool {
	for c, value := range r {
		if !c.mayBeID() && bytes.Contains(m.Payload, []byte(`"`+value+`"`)) {
			return true
		}
		for name := range parseMembers([]byte(value)) {
			if bytes.Contains(m.Payload, []byte(`"`+name+`"`)) {
				return true
			}
		}
	}
	return m.hasKnownPayload
}

// countColumns returns how many of the row's columns the body has, by name and value.
func (m *message) countColumns(r row) (count int) {
	for name, value := range m.members {
		for c := range r {
			if r[c] == string(header.FormatJSON(value)) && c.isNamed(name) {
				count++
			}
		}
	}
	return count
}

// explainsAll reports whether there are pairs, and something holds for each.
func (s *survey) explainsAll(holds func(*message) bool) bool {
	return len(s.pairs) > 0 && !slices.ContainsFunc(s.pairs, func(m *message) bool { return !holds(m) })
}

// pairsCover reports whether the poller has sent rows with each value that recent rows have in the column.
func (s *survey) pairsCover(c *column) bool {
	return len(s.pairs) > 0 && slices.Equal(listValues(rowsOf(s.pairs), c), listValues(s.rows, c))
}

func rowsOf(pairs []*message) (rows []row) {
	for _, m := range pairs {
		rows = append(rows, m.row)
	}
	return rows
}
