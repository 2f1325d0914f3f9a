package partitions

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

const (
	day  = 24 * time.Hour
	week = 7 * day
)

// period is a size of partitions that outbox_relay_add_partitions can create.
type period struct {
	name   string
	length time.Duration
	// ahead is how many future partitions the remedy creates.
	ahead int
}

var (
	daily   = period{"day", day, 14}
	weekly  = period{"week", week, 4}
	monthly = period{"month", 31 * day, 3}
)

// beginsAt reports whether outbox_relay_add_partitions lets partitions of this size begin at that time.
func (p period) beginsAt(t time.Time) bool {
	t = t.UTC()
	isMidnight := t.Truncate(day).Equal(t)
	switch p {
	case weekly:
		return isMidnight && t.Weekday() == time.Monday
	case monthly:
		return isMidnight && t.Day() == 1
	}
	return isMidnight
}

// CheckSupply returns a *fault.Error if new rows of the table have no partition of their own, or soon won't.
func CheckSupply(ctx context.Context, conn postgres.Queryer, t outbox.Table) error {
	l, err := readLayout(ctx, conn, t)
	if l == nil {
		return err
	}
	from, isMissing := l.findMissingPartition()
	if !isMissing {
		return nil
	}
	rows := "new rows"
	if from.After(l.now) {
		rows = "rows from " + from.UTC().Format("2006-01-02 15:04 MST") + " on"
	}
	harm := "they go to the default partition, which retention never cleans"
	if l.defaultPartition == "" {
		harm = "their inserts fail"
	}
	found := &fault.Error{What: fmt.Sprintf("table %s has no partition for %s: %s", t, rows, harm),
		Remedy: "add partitions ahead of time, and first on any Postgres subscriber. Adding one blocks inserts while Postgres scans the default partition. "}
	size := choosePeriod(l.measurePartition())
	// Postgres refuses a partition for a period that has rows in the default partition. outbox_relay_add_partitions skips such periods.
	mayHaveRows := l.defaultPartition != "" && !from.After(l.now)
	if from.After(allTime.from) && !size.beginsAt(from) && !mayHaveRows {
		found.Remedy += "As the table's owner, begin the next partition where your last one ends, at " + from.UTC().Format(time.RFC3339) +
			", since outbox_relay_add_partitions would leave a gap"
		return found
	}
	function := postgres.Quote(cmp.Or(t.OwnSchema, t.Schema)) + ".outbox_relay_add_partitions"
	found.SQL = fmt.Sprintf("SELECT %s(%s, '%s', %d)", function, quote.Literal(t.String()), size.name, size.ahead)
	found.Remedy += "Unless another tool creates your partitions, run as the table's owner: " + found.SQL
	return found
}

// findMissingPartition returns the time from which a partition is missing, if that needs attention now. It looks ahead by the
// length of the current partition, and by a week at most.
func (l *layout) findMissingPartition() (from time.Time, isMissing bool) {
	length := l.measurePartition()
	for _, uncovered := range l.listUncovered() {
		left := uncovered.to.Sub(l.now)
		// Postgres refuses a partition for a time of which the default partition has rows. So once a period has begun without
		// a partition, the operator can only provide for the next one.
		isTooLate := l.defaultPartition != "" && !uncovered.from.After(l.now) && left <= choosePeriod(length).length
		if left > 0 && !isTooLate {
			return uncovered.from, uncovered.from.Sub(l.now) < min(length, week)
		}
	}
	return time.Time{}, false
}

// measurePartition returns the length of the newest partition that has begun, or of a month if there is none.
func (l *layout) measurePartition() time.Duration {
	length := monthly.length
	for _, s := range l.spans {
		if !s.from.After(l.now) {
			length = s.to.Sub(s.from)
		}
	}
	return length
}

// choosePeriod returns the period that is most like partitions of the given length.
func choosePeriod(length time.Duration) period {
	switch {
	case length < 2*day:
		return daily
	case length < 2*week:
		return weekly
	}
	return monthly
}
