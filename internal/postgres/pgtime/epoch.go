package pgtime

import (
	"bytes"
	"strconv"
	"time"
)

// The size of a number since 1970 shows its unit. Each limit is the year 5138 in its own unit, and 1973 in the next.
const (
	SecondsBelow      int64 = 1e11
	MillisecondsBelow int64 = 1e14
	MicrosecondsBelow int64 = 1e17
)

// AppendUTC appends a timestamptz, a timestamp or a number since 1970 as Postgres prints a timestamptz. It appends
// nothing for a number that is out of range, or for a time that RFC 3339 can't express.
func AppendUTC(dst, text []byte) []byte {
	if text := bytes.TrimSuffix(text, utcOffset); isTimestamp(text) {
		return append(append(dst, text...), utcOffset...)
	}
	if len(text) == 0 {
		return dst
	}
	n, err := strconv.ParseInt(string(text), 10, 64)
	switch {
	case err != nil, n <= 0, n >= MicrosecondsBelow:
		return dst
	case n < SecondsBelow:
		n *= 1e6
	case n < MillisecondsBelow:
		n *= 1e3
	}
	return time.UnixMicro(n).UTC().AppendFormat(dst, printed)
}

// IsSet reports whether the text of a timestamp, or of a number since 1970, is a real time. In place of NULL,
// applications write 0, -1, an infinity, the epoch, or the year 1 or 9999.
func IsSet(text string) bool {
	if n, err := strconv.ParseInt(text, 10, 64); err == nil {
		return n > 0
	}
	return "1971" <= text && text < "9999"
}
