// Package figure writes numbers, sizes and times for people.
package figure

import (
	"fmt"
	"time"

	"github.com/dustin/go-humanize"

	"outbox-relay/sink/route"
)

// Coarse rounds a positive number to its first three digits: an estimate is no more exact.
func Coarse(n int64) int64 {
	unit := int64(1)
	for n/unit >= 1000 {
		unit *= 10
	}
	return (n + unit/2) / unit * unit
}

// Count writes a number with its noun, whose plural ends in s: "1 message", "2 messages".
func Count(n int64, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return humanize.Comma(n) + " " + noun + "s"
}

// Rows writes "1 row", "2 rows".
func Rows(n int64) string { return Count(n, "row") }

// RowsAre writes "1 row is", "2 rows are".
func RowsAre(n int64) string {
	if n == 1 {
		return "1 row is"
	}
	return Rows(n) + " are"
}

// Size writes a number of bytes in units of 1024: 1.5 MiB.
func Size(n int64) string { return humanize.IBytes(uint64(max(n, 0))) }

// Span writes a duration by its two largest units, and less exactly the longer it is. A negative one, which
// clocks that differ can give, is 0.
func Span(d time.Duration) string {
	d = max(d, 0)
	switch {
	case d < 10*time.Second:
		return fmt.Sprintf("%.1f s", d.Seconds())
	case d < 2*time.Minute:
		return fmt.Sprintf("%.0f s", d.Seconds())
	case d < 2*time.Hour:
		return fmt.Sprintf("%d min %d s", int(d.Minutes()), int(d.Seconds())%60)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h %d min", int(d.Hours()), int(d.Minutes())%60)
	}
	return fmt.Sprintf("%d d %d h", int(d.Hours())/24, int(d.Hours())%24)
}

// AtLeast marks a number that is a lower bound.
func AtLeast(isExact bool) string {
	if isExact {
		return ""
	}
	return "at least "
}

// Time writes a time in UTC, to the second.
func Time(t time.Time) string { return t.UTC().Format(time.DateTime) + " UTC" }

// SlotWAL says how much WAL a slot holds, and how much more it may. safe is nil if there is no limit.
func SlotWAL(status string, held int64, safe *int64) string {
	left := "no limit"
	if safe != nil {
		left = Size(max(0, *safe)) + " left until the slot is in danger"
	}
	return fmt.Sprintf("wal_status %s, holds %s of WAL, %s", status, Size(held), left)
}

// Place says where a checkpoint is in its stream.
func Place(stream, sequence string) string {
	if stream == route.AnyStream {
		return "for any stream"
	}
	return "sequence " + sequence + " of stream " + stream
}
