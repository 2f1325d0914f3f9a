// Package pgtime converts times as Postgres prints them with DateStyle ISO and TimeZone UTC.
package pgtime

import (
	"bytes"
	"time"
)

var utcOffset = []byte("+00")

// AppendRFC3339 appends a time such as "2026-11-23 13:15:00.123456+00" in RFC 3339. A timestamp without time zone
// is UTC. It appends nothing for a time that RFC 3339 can't express: infinity, or a year without four digits.
func AppendRFC3339(dst, text []byte) []byte {
	text = bytes.TrimSuffix(text, utcOffset)
	if !isTimestamp(text) {
		return dst
	}
	dst = append(append(dst, text[:10]...), 'T')
	return append(append(dst, text[11:]...), 'Z')
}

// Parse returns the time that the text stands for.
func Parse(text string) (time.Time, error) {
	return time.Parse(time.RFC3339Nano, string(AppendRFC3339(nil, []byte(text))))
}

// isTimestamp reports whether the text is a time without a zone whose year has four digits.
func isTimestamp(text []byte) bool {
	return len(text) >= 19 && text[4] == '-' && text[10] == ' ' && isFraction(text[19:])
}

// isFraction reports whether the text is empty or a fraction of a second.
func isFraction(text []byte) bool {
	if len(text) == 0 {
		return true
	}
	for _, c := range text[1:] {
		if c < '0' || c > '9' {
			return false
		}
	}
	return text[0] == '.'
}
