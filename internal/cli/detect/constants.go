package detect

// This file finds the headers and members that a poller sends with the same value in every message.

import (
	"bytes"
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/config"
	"outbox-relay/internal/event/header"
)

// fewestPairs is how many pairs must share a value before it counts as a constant.
const fewestPairs = 3

var (
	// privateNames are those of credentials, signatures and traces. Their values belong in no env file, and a copy would soon be wrong.
	privateNames = slices.Concat(traceNames, correlationNames, words(
		`.*(token|secret|passw|passphrase|passcode|pwd|credential|creds|cookie|session|jwt|bearer|csrf|xsrf|nonce|cert|auth([^o]|ori|$)).*|.*pass|x?(pin|otp)`,
		`.*(signature|signing|hmac|digest|checksum|hash|sha\d|md5).*|.*sig|x?(sig(n|ned|v?\d+)|mac)|.*[^es]sign`,
		`.*(spanid|parentid|requestid|datadog|newrelic|diagnosticid).*|x?b3.*|sw8.*`))
	keyNames      = words(`.*key(id)?`)
	privateValues = regexp.MustCompile(`^(?i:bearer|basic) |://[^/]*@|^eyJ|` + traceparent)
)

// isPrivate reports whether a header or member looks like a credential, a signature or a trace.
func isPrivate(name, value string) bool {
	return privateNames.has(name) || keyNames.has(name) && !routingNames.has(name) || privateValues.MatchString(value)
}

// findConstant returns the item for a header or member that all pairs share, and that nothing in their rows explains.
// jsonOf returns its value as JSON; nil if the message lacks it.
func (s *survey) findConstant(name string, jsonOf func(*message) []byte) (item listedHeader, ok bool) {
	if len(s.pairs) < fewestPairs {
		return item, false
	}
	shared := jsonOf(s.pairs[0])
	if shared == nil || !s.explainsAll(func(m *message) bool { return bytes.Equal(jsonOf(m), shared) }) {
		return item, false
	}
	value := string(header.FormatJSON(shared))
	item = listedHeader{name: name, literal: value}
	if shared[0] == '"' {
		item.literal = "'" + strings.ReplaceAll(value, "'", "''") + "'"
	}
	return item, item.isWritable() && !isPrivate(name, value) && !s.isInEveryRow(name, value) && !isTimeOf(s.pairs[0], value)
}

// isWritable reports whether the relay reads a constant back from an env file. It is false for true, null, arrays and objects.
func (h listedHeader) isWritable() bool {
	const longest = 500
	text := headerList{h}.String()
	list, _ := config.ParseColumnList(text)
	_, err := quote.EnvValue("''" + text) // with the quotes that another item may have
	return err == nil && len(text) <= longest && len(list.Constants) == 1 && list.Constants[0].Name == h.name && h.name != header.Members
}

// isInEveryRow reports whether a column, or a member of its JSON, has the value in every pair. Other rows may have another value there.
// A small number can be there by chance, so it counts only under the same name.
func (s *survey) isInEveryRow(name, value string) bool {
	_, err := strconv.ParseInt(value, 10, 8)
	isSource := func(source, stored string) bool {
		return stored == value && (err != nil || strings.HasSuffix(simplifyName(name), simplifyName(source)))
	}
	return slices.ContainsFunc(s.sendableColumns(), func(c *column) bool {
		return s.explainsAll(func(m *message) bool {
			stored, isSet := m.row[c]
			return isSet && (isSource(c.Name, stored) || hasMember([]byte(stored), isSource))
		})
	})
}

// isTimeOf reports whether a value can be the time of a message. All messages of one batch can have the same.
func isTimeOf(m *message, value string) bool {
	const digitsOfSeconds = 10
	seconds, _ := strconv.ParseInt(value[:min(len(value), digitsOfSeconds)], 10, 64)
	day, _ := time.Parse(time.DateOnly, value[:min(len(value), len(time.DateOnly))])
	isNear := func(t time.Time) bool { return m.Stored.Sub(t).Abs() < 48*time.Hour }
	return timeOfDay.MatchString(value) || isNear(time.Unix(seconds, 0)) || isNear(day)
}

var timeOfDay = regexp.MustCompile(`\d\d:\d\d:\d\d`)

// noteConstants remembers the constants of a proposed list.
func (s *survey) noteConstants(list headerList) {
	s.constants = append(s.constants, filter(list, listedHeader.isConstant)...)
}

func (s *survey) warnOfConstants() {
	if len(s.constants) > 0 {
		s.warn("all %d pairs share values that no column has. Review these constants, since the relay sends them with every event: %s", len(s.pairs), s.constants)
	}
}

// keepStructuredEvents leaves the relay's attributes out if the poller's bodies are CloudEvents.
func (s *survey) keepStructuredEvents(context.Context) error {
	if s.explainsAll((*message).isStructuredEvent) {
		s.chooseValue("OUTBOX_HEADERS", guess{value: "minimal", reason: "the poller's body is a CloudEvent; with ce- headers, an SDK would take it for the data"})
	}
	return nil
}

// specVersionHeader tells an SDK that a CloudEvent's attributes are in the headers, and not in the body.
const specVersionHeader = "ce-specversion"

func (m *message) isStructuredEvent() bool {
	return m.members["specversion"] != nil && m.Header.Get(specVersionHeader) == ""
}
