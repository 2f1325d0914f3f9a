package detect

import "context"

const (
	followVariable = "OUTBOX_FOLLOW"
	dueVariable    = "OUTBOX_COLUMN_DUE_AT"
)

// reserveDueColumn keeps the guesses for other roles away from a due column that the user has named.
func (s *survey) reserveDueColumn(context.Context) error {
	for _, c := range s.table.Columns {
		if isSpelled(s.user.Given(dueVariable), c.Name) {
			s.roles[c] = dueVariable
		}
	}
	return nil
}

// chooseFollow follows rows, as a poller does, if a published row doesn't stay pending. Only then can a due time be respected.
func (s *survey) chooseFollow(ctx context.Context, canFollowRows bool) (followsRows bool, err error) {
	var g guess
	if canFollowRows {
		g = guess{value: "rows", reason: "like a poller, the relay publishes a row as it is committed, and again if it is pending again"}
	}
	follow, err := s.chooseValue(ctx, followVariable, g)
	if err != nil {
		return false, err
	}
	candidates := dueNames.best(filter(s.unused(), (*column).holdsTimes), kindTime, kindInteger)
	g = onlyOne(candidates, "has the time before which a row must not be published", "its name and type: a row isn't published before this time")
	if follow != "rows" {
		g = guess{}
		for _, c := range candidates {
			s.warn("%s looks like a due time. Without %s=rows, the relay publishes each row at its commit, even if that time is in the future", c.SQL, followVariable)
		}
	}
	due, err := s.chooseColumn(ctx, dueVariable, g)
	if due != nil && due.Type == "timestamp" {
		s.warn("%s has no time zone, and is read as UTC. If the application writes local times, rows are published early or late", due.SQL)
	}
	return follow == "rows", err
}
