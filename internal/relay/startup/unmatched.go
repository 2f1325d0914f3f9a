package startup

import (
	"slices"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/window"
)

// This file judges the messages after the checkpoint that belong to no event of the slot.

// isFromSurvivingCommit reports whether a message came from a slot, and no failover or restore has undone its transaction.
func isFromSurvivingCommit(m window.Message) bool { return m.Commit != 0 && !m.Undone }

// selectRedeliverable returns, by id, the unmatched messages whose events the slot may deliver after the candidates. That takes a
// failover or a restore. A restore can keep the timeline, but nothing else puts events of the slot after an unfinished batch.
func selectRedeliverable(unmatched []window.Message, hasFailedOver, hasUnfinishedBatch bool) map[string]window.Message {
	byID := map[string]window.Message{}
	isRestored := hasUnfinishedBatch && slices.ContainsFunc(unmatched, isFromSurvivingCommit)
	for _, m := range unmatched {
		if (hasFailedOver || isRestored) && !m.Undone {
			byID[m.ID] = m
		}
	}
	return byID
}

// unmatchedCause explains messages that belong to neither an event nor a row.
type unmatchedCause int

const (
	noUnmatched unmatchedCause = iota
	// deletedRows is for messages that were published from the table, and have outlived their rows.
	deletedRows
	otherPublisher
	// lostTransactions is for events that a failover or restore has taken from the database.
	lostTransactions
)

// unmatchedFacts are those by which judgeUnmatched decides.
type unmatchedFacts struct {
	hasFailedOver bool
	// hasEvidenceOfRestore is true on any evidence of a restore, even one that has kept the timeline.
	hasEvidenceOfRestore bool
	// isFromTable is true if rows were being published from the table.
	isFromTable bool
	deletesRows bool
}

// judgeUnmatched returns the messages that need an explanation, and that explanation. After a failover or next to a backfill, a
// message whose transaction this server has needs none: it is an event also without a row, since outbox_emit makes none.
func judgeUnmatched(found window.Found, f unmatchedFacts) ([]window.Message, unmatchedCause) {
	messages := found.Unmatched
	if f.hasFailedOver || f.isFromTable {
		messages = slices.DeleteFunc(slices.Clone(messages), isFromSurvivingCommit)
	}
	allHaveIDs := !slices.ContainsFunc(messages, func(m window.Message) bool { return m.ID == "" })
	switch {
	case len(messages)+found.Lost == 0:
		return nil, noUnmatched
	case f.hasFailedOver, f.hasEvidenceOfRestore:
		return messages, lostTransactions
	case f.isFromTable && f.deletesRows && found.Lost == 0 && allHaveIDs:
		return messages, deletedRows
	}
	return messages, otherPublisher
}

// reportUnmatched reports the messages that belong to no event, except those that recordUndone has reported. It returns whether
// they count as foreign, so that gone messages can't be attributed to events any more.
func (l lineage) reportUnmatched(e *endpoints.Conns, found window.Found, isFromTable bool) (isForeign bool) {
	messages, cause := judgeUnmatched(found, unmatchedFacts{
		hasFailedOver:        l.hasFailedOver(),
		hasEvidenceOfRestore: l.explainsLeftOver(found, e.DB.Tables.Change()),
		isFromTable:          isFromTable,
		deletesRows:          e.DB.Table.Mode == outbox.Delete,
	})
	n := len(messages) + found.Lost
	switch cause {
	case noUnmatched:
	case deletedRows:
		e.Report.Log.Info("stream contains messages without a row: the application deleted it, or it was removed after publishing", "messages", n)
	case otherPublisher:
		e.Report.ForeignMessages(n)
	case lostTransactions:
		if others := slices.DeleteFunc(slices.Clone(messages), l.HasSent); len(others) > 0 {
			e.Report.ForeignMessages(len(others))
		}
	}
	return cause == otherPublisher || cause == lostTransactions
}
