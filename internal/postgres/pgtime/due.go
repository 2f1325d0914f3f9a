package pgtime

import (
	"bytes"
	"strconv"
	"time"
)

// DueMargin is how early a scheduled row may be published. It allows for clock skew: if the application's clock is ahead, a row
// scheduled for "now" is still in the future for Postgres.
const DueMargin = time.Second

// IsAfter reports whether a timestamptz, a timestamp or a number since 1970 is later than a time. NULL is not. A
// number from MicrosecondsBelow on counts nanoseconds.
func IsAfter(text []byte, than time.Time) bool {
	if len(text) == 0 {
		return false
	}
	if at, err := time.Parse(time.DateTime, string(bytes.TrimSuffix(text, utcOffset))); err == nil {
		return at.After(than)
	}
	switch n, err := strconv.ParseInt(string(text), 10, 64); {
	case err != nil: // an infinity, or a year without four digits
		return text[0] != '-' && !bytes.HasSuffix(text, []byte("BC"))
	case n < SecondsBelow:
		return n > than.Unix()
	case n < MillisecondsBelow:
		return n > than.UnixMilli()
	case n < MicrosecondsBelow:
		return n > than.UnixMicro()
	default:
		return n > than.UnixNano()
	}
}
