package adoption

import (
	"fmt"
	"strconv"
	"strings"

	"outbox-relay/internal/base/quote"
)

// This file builds the advice on ids that adopt prints. After a restore, new events can get the ids of undone ones, and inboxes would then
// drop the new events.

// unknownID stands for a number that only the operator can find out. Postgres rejects a statement that still has it.
const unknownID = "HIGHEST_ID"

// MayLackHighestID reports whether some published messages couldn't be read. Consumers may then have seen higher ids than adopt has found.
func (f Facts) MayLackHighestID() bool {
	return f.hidesLaterMessages() || f.Stream.FirstGone != 0 || f.Stream.HasUnknownIDs
}

// addIDAdvice adds advice for each table whose ids come from a counter. The advice is a setval statement where that is safe, and a warning
// otherwise.
func (f Facts) addIDAdvice(plan Plan) Plan {
	for _, counter := range f.Database.Counters {
		switch reason := counter.explainMissingStatement(); {
		case counter.Sequence.Name == "":
			plan.Warnings = append(plan.Warnings, fmt.Sprintf("The application generates the ids of table %s. If its counter was restored, too, "+
				"raise that counter above all ids that consumers have seen BEFORE THE APPLICATION STARTS.", counter.Table))
		case reason != "":
			plan.Warnings = append(plan.Warnings, fmt.Sprintf("The ids of table %s come from sequence %s. No setval is printed for it, because %s. "+
				"If this database is from a backup, move that sequence past all ids that consumers have seen BEFORE THE APPLICATION STARTS.",
				counter.Table, counter.Sequence.Name, reason))
		default:
			plan.Statements = append(plan.Statements, counter.formatSetval(f.MayLackHighestID()))
		}
	}
	if len(plan.Statements) == 0 {
		return plan
	}
	advice := "If NATS was restored, too, replace the highest id in the statement by the highest id that a consumer has seen, plus a margin."
	if f.MayLackHighestID() {
		advice = "Some messages are gone or weren't read, so replace " + unknownID + " by the highest id that a consumer has seen, plus a margin: " +
			"docs/tables.md#serial-ids-after-a-restore has the query."
	}
	plan.Warnings = append(plan.Warnings, "If this database is from a backup or lacks published events, its sequences will reuse ids, "+
		"and inboxes drop the new events with those ids. In that case, run this SQL as the table's owner BEFORE THE APPLICATION STARTS. "+
		"It is safe as long as nobody inserts meanwhile. "+advice)
	return plan
}

// explainMissingStatement returns the reason why no setval can be advised for this sequence. It is empty if a setval is safe.
func (c Counter) explainMissingStatement() string {
	switch s := c.Sequence; {
	case !c.HasIntegerIDs, s.IsInExpression:
		return "the ids are computed from its values"
	case s.Increment < 0:
		return "it counts down"
	case s.Cycles:
		return "it starts again when it reaches its maximum"
	case s.Max < s.Increment || c.HighestID > s.Max-s.Increment:
		return "the ids have reached its maximum"
	}
	return ""
}

// formatSetval returns SQL that raises the sequence to at least the highest id, and never lowers it. If asksForID is true, the SQL has a
// placeholder that the operator must fill in.
func (c Counter) formatSetval(asksForID bool) string {
	s := c.Sequence
	var floors []string
	if s.Cache > 1 {
		// With CACHE, nextval can return an old value that this connection has cached. So the statement must also stay above last_value.
		floors = append(floors, "(SELECT last_value FROM "+s.Name+")")
	}
	floors = append(floors, strconv.FormatInt(c.HighestID, 10))
	if asksForID {
		floors = append(floors, unknownID)
	}
	name := quote.Literal(s.Name)
	if s.Increment == 1 {
		return fmt.Sprintf("SELECT setval(%[1]s, greatest(nextval(%[1]s), %[2]s));", name, strings.Join(floors, ", "))
	}
	// Advance the sequence by a multiple of its increment. Another server may use the values in between.
	return fmt.Sprintf("SELECT setval(%[1]s, n + (greatest(n, %[2]s) - n + %[3]d) / %[4]d * %[4]d) FROM nextval(%[1]s) AS n;",
		name, strings.Join(floors, ", "), s.Increment-1, s.Increment)
}
