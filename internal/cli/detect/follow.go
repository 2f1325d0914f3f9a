package detect

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/postgres/pgtime"
)

const (
	afterVariable  = "OUTBOX_AFTER_PUBLISH"
	followVariable = "OUTBOX_FOLLOW"
	dueVariable    = "OUTBOX_COLUMN_DUE_AT"
)

// chooseAfterPublish settles what happens to rows that the relay can't mark, and the variables that depend on that.
func (s *survey) chooseAfterPublish(ctx context.Context) error {
	hasMarker := s.columnOf(statusVariable) != nil || s.columnOf(publishedAtVariable) != nil || s.isOpen(statusVariable, publishedAtVariable)
	mode := s.chooseValue(afterVariable, s.guessAfterPublish(hasMarker))
	followsRows, err := s.chooseFollow(mode == "delete" || s.isOpen(afterVariable) || hasMarker && mode != "keep")
	var backfill guess
	if hasMarker && s.proposal.ReplacesDebezium {
		backfill = guess{value: "false", reason: "Debezium publishes the existing rows, and marks none"}
	} else if !hasMarker {
		backfill = guess{value: "false", reason: "nothing shows whether the existing rows were published; if none was, set true",
			question: "Shall the relay publish the rows that are in the table already: true or false?"}
	}
	old := s.chooseValue("OUTBOX_BACKFILL", backfill)
	if mode == "keep" {
		s.warn("the relay changes and deletes no rows: the table grows until you clean it up, and a lost slot needs your decision")
	}
	switch {
	case len(s.relays) > 0: // the first start is over
	case s.proposal.ReplacesDebezium:
		s.proposal.Handover = debeziumHandover
		if !falseValues.has(old) {
			s.warn("a backfill publishes the rows that are in the table. If Debezium has published them, set OUTBOX_BACKFILL=false")
		} else if followsRows {
			s.warnOfOldPendingRows()
		}
	case !falseValues.has(old):
		if hasMarker && len(s.pairs) > 0 && !s.mayHavePublished(ctx) {
			s.proposal.Handover = unmarkedRows
		}
	case followsRows:
		s.warnOfOldPendingRows()
	default:
		s.proposal.Handover = s.adviseOnCursor(hasMarker)
	}
	return err
}

func (s *survey) warnOfOldPendingRows() {
	s.warn("the relay leaves no pending row out: its first start stops if there are old ones. " +
		"Mark or delete them before, or set OUTBOX_PUBLISH_PENDING=true to publish them")
}

// guessAfterPublish keeps the rows that can't be marked. That isn't safe if the application schedules rows, since a due time needs a mark or a deletion.
func (s *survey) guessAfterPublish(hasMarker bool) (g guess) {
	lacksValue := s.columnOf(statusVariable) != nil && s.statuses.Published == nil && !s.isOpen(publishedVariable)
	remedy := "answer delete"
	switch id := s.columnOf(idVariable); {
	case id != nil && !id.Indexed:
		g = guess{value: "keep", reason: "no index begins with " + id.SQL + ", so the relay can't find a row to mark or delete it"}
		remedy = "create an index on " + id.SQL
	case !hasMarker || lacksValue:
		g = guess{value: "keep", reason: "the table has no done marker; if your poller deletes the rows that it has published, set delete",
			question: "The table has no done marker. Shall the relay delete or keep the rows that it has published?"}
	default:
		return g
	}
	isScheduling := func(c *column) bool { // a poller that selects by a time has an index on it
		return c.lead == ahead || dueNames.has(c.Name) && c.mayBeDue() && (c.lead == passed || c.Indexed)
	}
	if found := filter(s.unused(), isScheduling); len(found) > 0 && s.user.Given(dueVariable) != None && s.user.Given(followVariable) != "inserts" {
		g = guess{question: fmt.Sprintf("Shall the relay delete or keep the rows that it has published? With keep, it publishes rows before the time in %s; otherwise %s.",
			listColumns(found), remedy)}
	}
	return g
}

// chooseFollow follows rows, as a poller does, if a published row doesn't stay pending. Only then can a due time be respected.
func (s *survey) chooseFollow(canFollowRows bool) (followsRows bool, err error) {
	var g guess
	if canFollowRows {
		g = guess{value: "rows", reason: "like a poller, the relay publishes a row as it is committed, and again if it is pending again. " +
			"The price: it reads each row back from the table, so it is slower, and a lock on the table delays events. " +
			"If your application only inserts rows, set " + followVariable + "=inserts; see docs/rows.md"}
	}
	followsRows = s.chooseValue(followVariable, g) == "rows"
	byName := dueNames.best(filter(s.unused(), (*column).mayBeDue), kindTime, kindInteger, kindDate)
	others := filter(s.unused(), func(c *column) bool { return c.lead != level && !dueNames.has(c.Name) })
	leftover := filter(s.unused(), func(c *column) bool {
		isTime := !c.is(kindInteger) || !counterNames.has(c.Name) && !versionNames.has(c.Name) && len(filter(c.samples, pgtime.IsSet)) > 0
		return isTime && c.mayBeDue() && !dueNames.has(c.Name) && !givenUpNames.has(c.Name)
	})
	g = guessDue(byName, append(filter(leftover, func(c *column) bool { return c.lead == level }), others...))
	if !followsRows {
		g = guess{}
	}
	for _, c := range slices.Concat(byName, others) {
		settings := fmt.Sprintf("%s=rows %s=%s", followVariable, dueVariable, quote.Shell(c.SQL))
		switch {
		case !followsRows:
			if !canFollowRows {
				settings = afterVariable + "=delete " + settings
			}
			s.warn("%s looks like a due time, and the relay publishes each row at its commit, even if that time is in the future. To respect it, set %s", c.SQL, settings)
		case !slices.Contains(others, c):
			continue
		}
		s.uses[c] = Use{Role: notSent, Reason: "is it a due time? To respect it: " + settings}
	}
	due, err := s.chooseColumn(dueVariable, g)
	if due != nil {
		s.warnOfSuffix(due)
	}
	leftover = filter(leftover, func(c *column) bool { return c != due && (followsRows || c.lead == level) })
	if len(leftover) > 0 && s.user.Given(dueVariable) == "" {
		s.warn("the relay doesn't wait for the time in %s. If that is a due time, name it in %s, which needs %s=rows",
			listColumns(leftover), dueVariable, followVariable)
	}
	return followsRows, err
}

// warnOfSuffix says what no pair shows: the id of a row that the sweep publishes.
func (s *survey) warnOfSuffix(due *column) {
	name := cmp.Or(s.user.Given("OUTBOX_MESSAGE_ID"), messageID)
	if s.usesAnyStream() {
		name = "Outbox-Id"
	}
	s.warn("a row that waits for its time in %s gets a suffix in %s, as in ID:sweep-…. Consumers that take the row's id from there must cut it off", due.SQL, name)
}

// guessDue takes the column with the name of a due time, and asks about other times. Leaving out one that
// lies ahead of the present isn't safe.
func guessDue(byName, others []*column) guess {
	const role = "has the time before which a row must not be published"
	g := onlyOne(byName, role, "its name and type: a row isn't published before this time")
	if len(others) == 0 {
		return g
	}
	asked := askColumn(slices.Concat(byName, others), role)
	switch {
	case len(byName) == 1:
		asked.value = g.value
		asked.reason = g.reason
		asked.optional = true
	case len(byName) == 0 && !slices.ContainsFunc(others, func(c *column) bool { return c.lead == ahead }):
		asked.value = None
		asked.reason = "no pending row has a time in the future"
		asked.optional = true
	}
	return asked
}
