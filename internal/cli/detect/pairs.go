package detect

import (
	"bytes"
	"cmp"
	"encoding/json"
	"maps"
	"regexp"
	"slices"

	"outbox-relay/internal/mapping/header"
	"outbox-relay/internal/streamview"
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

func parseMembers(body []byte) (members map[string]json.RawMessage) {
	_ = json.Unmarshal(body, &members) // any other body has none
	return members
}

// normalizeJSON gives equal JSON values the same text, and returns any other text as it is.
func normalizeJSON[T ~string | ~[]byte](text T) string {
	var value any
	if json.Unmarshal([]byte(text), &value) != nil {
		return string(text)
	}
	normal, _ := json.Marshal(value)
	return string(normal)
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
	return ids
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
const weak, strong = 1, 2

// pairUp gives messages their rows. pairs has the best message of each row, the oldest first, and copies those that are as good.
func pairUp(messages []*message, rows []row, ids, payloads []*column) (pairs, copies []*message) {
	index := newRowIndex(messages, rows, ids, payloads)
	weights, rowOf := map[*message]int{}, map[*message]int{}
	for _, m := range messages {
		for i, weight := range index.weigh(m) {
			if weight >= strong && weight > weights[m] {
				weights[m], rowOf[m], m.row = weight, i, rows[i]
			}
		}
	}
	byAge := func(a, b *message) int { return a.Stored.Compare(b.Stored) }
	best := map[int]int{} // the weight of each row's pair
	for _, m := range slices.SortedFunc(maps.Keys(weights), func(a, b *message) int { return cmp.Or(weights[b]-weights[a], byAge(a, b)) }) {
		switch best[rowOf[m]] {
		case 0:
			pairs, best[rowOf[m]] = append(pairs, m), weights[m]
		case weights[m]:
			copies = append(copies, m)
		}
	}
	slices.SortFunc(pairs, byAge)
	return pairs, copies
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
	for i, r := range rows {
		for c, value := range r {
			if byID := index.byID[c]; byID != nil {
				byID[value] = append(byID[value], i)
			} else if slices.Contains(payloads, c) {
				value = normalizeJSON(value)
				index.byPayload[value] = append(index.byPayload[value], i)
			}
		}
	}
	for _, m := range messages {
		for _, payload := range m.listPayloads() {
			index.messages[payload]++
		}
	}
	return index
}

// weigh returns the evidence for each row that the message may be made of. A payload is strong evidence only if it is rare and not
// trivial, and an id only if it is too long to be counted up.
func (x rowIndex) weigh(m *message) map[int]int {
	const mostCopies, shortestPayload, shortestID = 2, len(`{"n":1}`), 16
	weights, ofID := map[int]int{}, map[int]int{}
	for _, payload := range m.listPayloads() {
		for _, i := range x.byPayload[payload] {
			weights[i], m.hasKnownPayload = max(weights[i], weak), true
			if len(x.byPayload[payload]) == 1 && x.messages[payload] <= mostCopies && len(payload) >= shortestPayload {
				weights[i] = strong
			}
		}
	}
	for c, byID := range x.byID {
		for _, id := range m.listIDs(c, x.byPayload[normalizeJSON(m.Payload)] == nil) {
			if found := byID[id]; len(found) == 1 {
				if ofID[found[0]] = max(ofID[found[0]], weak); len(id) >= shortestID && m.mayHaveContent(x.rows[found[0]]) || m.countColumns(x.rows[found[0]]) >= 3 {
					ofID[found[0]] = strong
				}
			}
		}
	}
	for i, weight := range ofID {
		weights[i] += weight
	}
	return weights
}

// mayHaveContent is false for a JSON body that shares no value or member's name with the row: a consumer can reuse an event's id.
func (m *message) mayHaveContent(r row) bool {
	for _, value := range r {
		if bytes.Contains(m.Payload, []byte(`"`+value+`"`)) {
			return true
		}
		for name := range parseMembers([]byte(value)) {
			if bytes.Contains(m.Payload, []byte(`"`+name+`"`)) {
				return true
			}
		}
	}
	return m.members == nil || m.hasKnownPayload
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

func rowsOf(pairs []*message) (rows []row) {
	for _, m := range pairs {
		rows = append(rows, m.row)
	}
	return rows
}
