package detect

// This file reads and compares the JSON of bodies and columns.

import (
	"bytes"
	"encoding/json"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"outbox-relay/internal/event/header"
)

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

// hasMember reports whether a member of a JSON object, or of the objects in it, meets the condition.
func hasMember(object []byte, holds func(name, value string) bool) bool {
	for name, value := range parseMembers(object) {
		if holds(name, string(header.FormatJSON(value))) || hasMember(value, holds) {
			return true
		}
	}
	return false
}

// isSameJSON allows for another order and spacing, and for the digits of times. Any other text must be equal.
func isSameJSON(a, b []byte) bool {
	var first, second any
	return bytes.Equal(a, b) || json.Unmarshal(a, &first) == nil && json.Unmarshal(b, &second) == nil && isSameDecoded(first, second)
}

func isSameDecoded(a, b any) bool {
	switch a := a.(type) {
	case map[string]any:
		b, ok := b.(map[string]any)
		return ok && maps.EqualFunc(a, b, isSameDecoded)
	case []any:
		b, ok := b.([]any)
		return ok && slices.EqualFunc(a, b, isSameDecoded)
	case string:
		b, ok := b.(string)
		return ok && isSameText(a, b)
	}
	return a == b
}

// isSameText allows for a time whose fraction is cut, rounded or filled with zeros.
func isSameText(a, b string) bool {
	if a == b {
		return true
	}
	first, isTime := parseWrittenTime(a)
	second, isAlsoTime := parseWrittenTime(b)
	return isTime && isAlsoTime && first.zone == second.zone && first.clock.Sub(second.clock).Abs() < max(first.unit, second.unit)
}

// writtenTime is a time of ISO 8601.
type writtenTime struct {
	clock time.Time     // without its zone
	unit  time.Duration // of its last digit
	zone  string        // empty: it has none
}

var isoTime = regexp.MustCompile(`^([\d-]{10}T[\d:]{8}(?:\.(\d{1,9}))?)(Z|[+-]\d\d:\d\d)?$`)

func parseWrittenTime(text string) (written writtenTime, ok bool) {
	parts := isoTime.FindStringSubmatch(text)
	if parts == nil {
		return written, false
	}
	clock, err := time.Parse("2006-01-02T15:04:05", parts[1])
	unit := time.Second / time.Duration(math.Pow10(len(parts[2])))
	return writtenTime{clock: clock, unit: unit, zone: strings.Replace(parts[3], "+00:00", "Z", 1)}, err == nil
}
