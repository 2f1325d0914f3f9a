package startup

import (
	"context"
	"slices"
	"strings"

	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/transit"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/sink/window"
)

// This file finds and records undone events: those that were published, and that a failover or restore has taken from the database.

// hasOurOrigin reports whether a relay of this outbox has sent the message. Old releases and minimal headers name no origin.
func (l lineage) hasOurOrigin(m window.Message) bool {
	return !m.Gone && m.Other == "" && (m.Origin == l.origin || m.Origin == "" && m.Stranger == "")
}

// hasEvidenceOfRestore reports whether a failover, restore or move has happened. A crash or restart alone is no evidence. Pass the
// messages after the checkpoint, without any that have been matched with the slot.
func (l lineage) hasEvidenceOfRestore(messages []window.Message) bool {
	return l.isCopied || l.claimed.Timeline != l.timeline || slices.ContainsFunc(messages, l.suggestsRestore)
}

// suggestsRestore reports whether only a restore explains the message well. That reveals the restores that keep both timeline and
// tables, such as that of a disk snapshot.
func (l lineage) suggestsRestore(m window.Message) bool {
	hasRestarted := !l.restartedAt.IsZero()
	// After a clean stop, no relay of this database has sent anything.
	isUnexplained := transit.StoppedCleanly(l.claimed) || hasRestarted && l.lacksEventsInSlot && (m.Gone || m.Commit > l.claimed.Position.Commit)
	switch {
	case m.Gone:
		return hasRestarted && isUnexplained && !l.expectsOthers
	case !l.hasOurOrigin(m), m.Sequence <= l.claimed.Sequence, !hasRestarted && !l.hasMissed:
		return false
	}
	return isUnexplained || m.Commit > l.walEnd || m.Timeline > l.timeline
}

// findUndone returns the messages whose events the database may have lost. Those are all messages that are gone, and ours that
// a failover has undone, that have no row, or that differ from their row. Without evidence of a restore, it returns none.
// Call it before marking rows, which may delete them.
func (l lineage) findUndone(ctx context.Context, e *endpoints.Conns, messages []window.Message) ([]window.Message, error) {
	if !l.hasEvidenceOfRestore(messages) {
		return nil, nil
	}
	suspects := l.selectSuspects(messages)
	rows, err := readRowEvidence(ctx, e.DB, listRowIDs(e, suspects), l.origin)
	return dropThoseWithRows(suspects, rows), err
}

// selectSuspects returns the messages that are gone, and those of this outbox that aren't known to have committed before a failover.
func (l lineage) selectSuspects(messages []window.Message) (suspects []window.Message) {
	for _, m := range messages {
		hasSurvived := m.Commit != 0 && m.Commit < l.left && !m.Undone
		if m.Gone || l.hasOurOrigin(m) && !hasSurvived {
			suspects = append(suspects, m)
		}
	}
	return suspects
}

// dropThoseWithRows removes the messages that agree with a row. If a failover has undone an insert, a row with its id is another event.
func dropThoseWithRows(suspects []window.Message, rows map[string]window.Evidence) []window.Message {
	agrees := func(m window.Message, id string) bool {
		row, exists := rows[id]
		return exists && m.Agrees(row)
	}
	return slices.DeleteFunc(suspects, func(m window.Message) bool {
		id, hasRun := cutRun(m.ID)
		return !m.Undone && agrees(m, m.ID) || hasRun && agrees(m, id)
	})
}

// cutRun removes the suffix ":<run>" that a replay or sweep adds to a row's id. A row's own id can contain a colon, too.
func cutRun(messageID string) (id string, hasRun bool) {
	colon := strings.LastIndexByte(messageID, ':')
	if colon <= 0 {
		return messageID, false
	}
	return messageID[:colon], true
}

// listRowIDs returns the ids that the rows of these messages can have.
func listRowIDs(e *endpoints.Conns, messages []window.Message) (ids []string) {
	for _, m := range messages {
		if m.Gone || m.Other != "" || !e.DB.CanBeID(m.ID) {
			continue
		}
		ids = append(ids, m.ID)
		if id, hasRun := cutRun(m.ID); hasRun {
			ids = append(ids, id)
		}
	}
	return ids
}

// recordUndone logs the ids of the undone events among the messages, and records some of them for status.
func (l lineage) recordUndone(ctx context.Context, e *endpoints.Conns, messages []window.Message) error {
	undone, err := l.findUndone(ctx, e, messages)
	if err != nil || len(undone) == 0 {
		return err
	}
	for _, m := range undone {
		e.Report.Metrics.Stream.Phantoms.Add(float64(1 + m.Before))
	}
	var ids []string
	for some := range slices.Chunk(slices.DeleteFunc(undone, isGone), 100) {
		for _, m := range some {
			ids = append(ids, m.ID)
		}
		e.Report.Log.Error("stream contains events from transactions lost in a failover or restore",
			"messages", len(some), "first_sequence", some[0].Sequence, "last_sequence", some[len(some)-1].Sequence, "ids", ids[len(ids)-len(some):],
			"remedy", "these events may be undone: check each, and see docs/restoring.md#undone-events; for failovers, set synchronized_standby_slots")
	}
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return err
	}
	_, err = facts.NoteIncident(ctx, provenance.PhantomEvents, ids...)
	return err
}

// listLeftOver returns the messages that match no event. One entry stands for all that are gone, since other publishers can
// have sent millions through a work queue.
func listLeftOver(found window.Found) []window.Message {
	if found.Lost == 0 {
		return found.Unmatched
	}
	return append(slices.Clip(found.Unmatched), window.Message{Gone: true, Before: found.Lost - 1})
}

// afterMatching returns the lineage by which to judge messages that match no event of the slot.
func (l lineage) afterMatching(e *endpoints.Conns) lineage {
	change := e.DB.Tables.Change()
	hasOtherExplanation := l.hasMissed || change.Events || change.Messages
	l.lacksEventsInSlot = l.lacksEventsInSlot || !hasOtherExplanation
	return l
}
