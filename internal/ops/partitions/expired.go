package partitions

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
)

// sampledRows is how many rows of the default partition CheckDefault reads. It takes those with the lowest ids, which in the
// built-in table are the oldest.
const sampledRows = 5000

// CheckDefault returns a *fault.Error if the table's default partition has published rows that are older than the retention.
func CheckDefault(ctx context.Context, conn postgres.Queryer, t outbox.Table, retention time.Duration) error {
	l, err := readLayout(ctx, conn, t)
	if l == nil || l.defaultPartition == "" {
		return err
	}
	m := t.Mapping()
	isExpired := fmt.Sprintf("%s = 'published' AND %s < now() - %s", m.Marker(), m.RetainedSince(), formatInterval(retention))
	hasExpired, err := postgres.Value[bool](ctx, conn, `select exists (select from (
		select `+isExpired+` as is_expired from `+t.String()+` e where `+l.matchDefault()+` order by `+m.Key()+` limit $1) as sample
		where is_expired)`, sampledRows)
	if err != nil || !hasExpired {
		return fault.Wrap(err, "look for expired rows in %s", l.defaultPartition)
	}
	remove := "DELETE FROM " + l.defaultPartition + " e WHERE " + isExpired
	return &fault.Error{What: "the default partition " + l.defaultPartition + " has expired rows: retention never removes them", SQL: remove,
		Remedy: "don't move rows to another partition, since an insert can publish them again. " +
			"Run this as the table's owner, and repeat it as more rows expire: " + remove}
}

// matchDefault returns the condition that the row e is in the default partition. With it, a query of the whole table reads no
// other partition. The relay's role may not be allowed to query a partition by its name.
func (l *layout) matchDefault() string {
	conditions := []string{"e." + l.key + " is null"}
	for _, s := range l.listUncovered() {
		conditions = append(conditions, l.matchSpan(s))
	}
	return strings.Join(conditions, " or ")
}

// matchSpan returns the condition that the row e is in a range. The bounds of allTime limit nothing: rows can have Go's zero time, or an infinity.
func (l *layout) matchSpan(s span) string {
	bounds := []string{"e." + l.key + " is not null"}
	if s.from.After(allTime.from) {
		bounds = append(bounds, "e."+l.key+" >= "+postgres.TimeLiteral(s.from))
	}
	if s.to.Before(allTime.to) {
		bounds = append(bounds, "e."+l.key+" < "+postgres.TimeLiteral(s.to))
	}
	return strings.Join(bounds, " and ")
}

// formatInterval returns a duration as an SQL constant. It avoids days, whose length depends on the session's time zone.
func formatInterval(d time.Duration) string {
	if d%time.Hour == 0 {
		return fmt.Sprintf("interval '%d hours'", d/time.Hour)
	}
	return "interval '" + strconv.FormatFloat(d.Seconds(), 'f', -1, 64) + " seconds'"
}
