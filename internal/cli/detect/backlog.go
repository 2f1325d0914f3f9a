package detect

import (
	"context"
	"fmt"
	"time"
)

// sign is a reason to think that the poller has given up on a pending row.
type sign struct{ condition, description string }

// describeBacklog says how old the rows are that are pending and due, and whether the poller seems to have given up on some.
func (s *survey) describeBacklog(ctx context.Context) error {
	if len(s.proposal.Open) > 0 || s.table.HidesRows {
		return nil
	}
	m := s.mapping()
	signs := s.signsOfGivingUp()
	var rows int64
	var oldest, newest *float64 // ages in seconds
	counts := make([]int64, len(signs))
	columns := ""
	targets := []any{&rows, &oldest, &newest}
	for i, sign := range signs {
		columns += ", count(*) filter (where " + sign.condition + ")"
		targets = append(targets, &counts[i])
	}
	err := s.conn.QueryRow(ctx, fmt.Sprintf(`select count(*), max(age), min(age)%s from %s e,
		lateral (select case when %[3]s >= '1971-01-01' and %[3]s < '9999-01-01' then extract(epoch from now() - %[3]s)::float8 end as age) as created where %s = 'pending' and %s`,
		columns, m.Name, m.Time("created_at"), m.Marker(), m.IsDue())).Scan(targets...)
	if err != nil {
		return fmt.Errorf("read the pending rows of %s: %w", m.Name, err)
	}
	if rows == 0 {
		return nil
	}
	lines := []string{"No column shows how old the pending rows are."}
	if oldest != nil {
		lines[0] = fmt.Sprintf("The oldest pending row is %s old, and the newest %s.", describeAge(*oldest), describeAge(*newest))
	}
	for i, sign := range signs {
		if counts[i] > 0 {
			lines = append(lines, fmt.Sprintf("The poller seems to have given up on %d of them: %s.", counts[i], sign.description))
		}
	}
	advice := "The relay publishes these, too. If they need no event, mark or delete them before its first start."
	if len(lines) == 1 {
		advice = "Nothing shows that the poller has given up on any of them."
	}
	s.proposal.Backlog = append(lines, advice)
	return nil
}

func (s *survey) signsOfGivingUp() (signs []sign) {
	for _, c := range s.unused() {
		column := "e." + c.SQL
		switch {
		case c.is(kindInteger) && counterNames.has(c.Name) && !timeNames.has(c.Name) && !dueNames.has(c.Name):
			signs = append(signs, sign{column + " >= 3", c.SQL + " is 3 or more"})
		case c.is(kindBoolean) && givenUpNames.has(c.Name):
			signs = append(signs, sign{column, c.SQL + " is true"})
		case c.is(kindTime, kindText) && (givenUpNames.has(c.Name) || errorNames.has(c.Name)):
			signs = append(signs, sign{column + "::text <> ''", c.SQL + " is set"})
		}
	}
	if m := s.mapping(); m.HasMarker() && m.Has("created_at") {
		newestPublished := fmt.Sprintf("(select max(%s) from %s e where %s = 'published')", m.Time("created_at"), m.Name, m.Marker())
		signs = append(signs, sign{fmt.Sprintf("greatest(%s, %s) < %s - interval '1 hour'", m.Time("created_at"), m.DueTime(), newestPublished),
			"it has published rows that are over an hour newer"})
	}
	return signs
}

// describeAge returns a number of seconds in its largest unit.
func describeAge(seconds float64) string {
	for _, unit := range []struct {
		length time.Duration
		name   string
	}{{24 * time.Hour, "days"}, {time.Hour, "hours"}, {time.Minute, "minutes"}} {
		if n := int(seconds / unit.length.Seconds()); n >= 2 {
			return fmt.Sprintf("%d %s", n, unit.name)
		}
	}
	return fmt.Sprintf("%.0f s", max(seconds, 0))
}
