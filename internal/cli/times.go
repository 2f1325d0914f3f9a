package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/config"
)

// timeRange has the flags --from and --to as they were typed: their zone is known only once the configuration is read.
type timeRange struct{ from, to string }

func (r *timeRange) addFlags(flags *pflag.FlagSet) {
	keepIn := func(field *string) func(string) error {
		return func(text string) error {
			*field = text
			_, _, err := parseTime(text, time.Now(), nil)
			return err
		}
	}
	flags.Func("from", "only rows created at or after `TIME`: as psql prints it, a date, or 1h for an hour ago", keepIn(&r.from))
	flags.Func("to", "only rows created before `TIME`", keepIn(&r.to))
}

// resolve returns the two times; one that wasn't given is zero. It prints how it has read a time without a zone.
func (r timeRange) resolve(zone *time.Location, notes io.Writer) (from, to time.Time) {
	now := time.Now()
	read := func(flag, text string) time.Time {
		t, assumed, _ := parseTime(text, now, zone) // the flag has refused an invalid text
		if assumed != "" {
			_, _ = fmt.Fprintf(notes, "--%s %s is %s (%s)\n", flag, quote.Shell(text), t.Format(time.RFC3339Nano), assumed)
		}
		return t
	}
	return read("from", r.from), read("to", r.to)
}

// parseTime reads RFC 3339, a time as psql prints it, a date, or a duration before now. A time without a zone is in that of the
// table's timestamp columns, as psql shows those. assumed names what the text leaves open.
func parseTime(text string, now time.Time, zone *time.Location) (t time.Time, assumed string, err error) {
	text = strings.TrimSpace(text)
	if t, err = time.Parse(time.DateOnly, text); err == nil {
		return t, "a date begins at midnight in UTC", nil
	}
	if ago, err := config.ParseDuration(strings.TrimSuffix(strings.TrimPrefix(text, "-"), " ago")); err == nil && ago > 0 {
		return now.Add(-ago).UTC(), "by this machine's clock", nil
	}
	spaced := strings.Replace(strings.Replace(text, " UTC", "Z", 1), "T", " ", 1)
	for _, wall := range []string{time.DateTime, "2006-01-02 15:04"} { // a fraction may follow seconds
		if t, err = time.ParseInLocation(wall, spaced, cmp.Or(zone, time.UTC)); err == nil {
			return t, "in " + t.Location().String() + ", as OUTBOX_TIME_ZONE says", nil
		}
		for _, offset := range []string{"Z07", "Z07:00", "Z0700", "Z07:00:00", " Z07", " Z07:00", " Z0700"} {
			if t, err = time.Parse(wall+offset, spaced); err == nil {
				return t, "", nil
			}
		}
	}
	return time.Time{}, "", errors.New("unknown format: write a time such as '2026-11-24 15:30:00+01', a date, or a duration such as 1h or 7d")
}
