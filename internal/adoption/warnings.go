package adoption

import (
	"fmt"
	"strconv"

	"outbox-relay/internal/base/quote"
)

// unknownID stands for a number that only the operator can find out. Postgres rejects a statement that still has it.
const unknownID = "HIGHEST_ID"

// addWarnings returns the plan with the harms of a restore that the relay can neither see nor prevent.
func (f Facts) addWarnings(plan Plan) Plan {
	if !f.Database.MayBeSetBack {
		return plan
	}
	if plan.Has(FindLeftOutRows) && f.Database.KeepsRows {
		plan.Warnings = append(plan.Warnings, "With OUTBOX_AFTER_PUBLISH=keep, the search for unpublished rows can miss some. If the application "+
			"has written rows since `outbox-relay wait` last succeeded, replay the rows from that time on.")
	}
	if plan.Has(RenewCheckpoint) && !f.usesOwnStream() {
		plan.Warnings = append(plan.Warnings, "With OUTBOX_STREAM_MODE=any, nothing stops the other relay. Stop it yourself.")
	}
	isBlind := !f.comparesMessages() || f.hasLostMessages()
	if isBlind {
		plan.Warnings = append(plan.Warnings, "If this database was restored, the relay can't see what was published after the backup. "+
			"Consumers may have events that the database lacks, which status does NOT REPORT, and pending rows can REPEAT.")
	}
	if f.Stream.FirstGone != 0 && !f.Move.Rows {
		plan.Warnings = append(plan.Warnings, "Messages after the checkpoint are consumed or expired. After a restore, their events can REPEAT, "+
			"and the relay may stop at its start to ask for your consent.")
	}
	// An interrupted takeover may have moved the checkpoint past messages that are gone.
	return f.addIDAdvice(plan, isBlind || f.Stream.FirstGone != 0 || f.IsInterrupted)
}

// addIDAdvice says how to keep new events from getting the ids of undone ones, since inboxes would drop those new events.
func (f Facts) addIDAdvice(plan Plan, hasUnreadMessages bool) Plan {
	for _, counter := range f.Database.Counters {
		highest := strconv.FormatInt(counter.HighestID, 10)
		if counter.Sequence == "" {
			plan.Warnings = append(plan.Warnings, fmt.Sprintf("The application gives the ids of table %s. If its counter was restored, too, "+
				"raise that above all ids that consumers have seen BEFORE THE APPLICATION STARTS.", counter.Table))
			continue
		}
		if hasUnreadMessages {
			highest += ", " + unknownID
		}
		plan.Statements = append(plan.Statements, fmt.Sprintf("SELECT setval(%[1]s, greatest(nextval(%[1]s), %[2]s));", quote.Literal(counter.Sequence), highest))
	}
	if len(plan.Statements) == 0 {
		return plan
	}
	advice := "If NATS was restored, too, replace the number by the highest id that a consumer has seen, plus a margin."
	if hasUnreadMessages {
		advice = "Some messages are gone or weren't read, so replace " + unknownID + " by the highest id that a consumer has seen, plus a margin."
	}
	plan.Warnings = append(plan.Warnings, "If this database is from a backup or lacks published events, its sequences give used ids again, "+
		"and inboxes drop such events. In that case, run this SQL as the table's owner BEFORE THE APPLICATION STARTS. "+
		"While nobody inserts, it can't lower a sequence. "+advice)
	return plan
}
