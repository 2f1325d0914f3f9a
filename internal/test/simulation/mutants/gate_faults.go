package main

import "slices"

// guardedFault is a fault that loses or repeats an event, with a test of .ci/run that notices it.
type guardedFault struct {
	fault
	guard guard
}

// guard names a test, and the folder of its package.
type guard struct{ folder, test string }

const (
	startup   = "internal/relay/startup/"
	pipeline  = "internal/relay/pipeline/"
	recording = "internal/relay/recording/"
)

var (
	wholeHistories  = guard{"internal/test/simulation/whole", "TestHistories"}
	stories         = guard{"internal/relay/pipeline", "TestStories"}
	recorderStories = guard{"internal/relay/recording", "TestStories"}
)

func endToEnd(test string) guard { return guard{"internal/test/e2e", test} }

var guardedFaults = slices.Concat(brokenSafeguards, brokenCommitGate, brokenRefills, brokenHolds, brokenDefaults, brokenMigrations,
	brokenIdentities, brokenLeafReads, brokenInbox, undoneFixes)

var brokenSafeguards = []guardedFault{
	{
		fault{"pipeline: a postponed row is no barrier if it is the first unrecorded event", pipeline + "barrier.go", "index >= recorded", "index > recorded"},
		stories,
	},
	{
		fault{"audit: any message at the last sequence counts as the last event", "internal/relay/audit/holes.go",
			"a.findHoleWithRetries(session, last, handover)", "a.findHoleWithRetries(session, lastMessage{sequence: last.sequence}, handover)"},
		guard{"internal/relay/audit", "TestReplacedLastMessageEndsTheSession"},
	},
	{
		fault{"startup: a gone message on a shared stream counts as the next event", startup + "match.go", ` || stream.SharedSubject != ""`, ""},
		guard{"internal/relay/startup", "TestMayGoneMessageBeForeign"},
	},
	{
		fault{"pipeline: the version of a changed row isn't saved before it is sent", pipeline + "changes.go", "if len(c.next) == 0 {", "if true {"},
		endToEnd("TestRowIsChangedBackAfterItsMessageWasConsumed"),
	},
	{
		fault{"pipeline: a row whose message is gone counts as unchanged", pipeline + "changes.go",
			"return c.sentVersion(o).Proves(row.Event.RowVersion)", "return true"},
		endToEnd("TestRowIsChangedBackAfterItsMessageWasConsumed"),
	},
	{
		fault{"pipeline: a marked row isn't resent after NATS has lost its message", pipeline + "rowreader_verdicts.go",
			"return e.Position.Compare(rr.recordedBefore) <= 0", "return false"},
		endToEnd("TestRowIsPendingAgainWhileBrokerForgets"),
	},
	{
		fault{"pipeline: an insert is skipped if its row was deleted", pipeline + "rowreader_verdicts.go",
			"got to it.\n\t\treturn \"\", nil", "got to it.\n\t\treturn telemetry.Gone, nil"},
		endToEnd("TestCleanupCancelsOnlyScheduledRows"),
	},
	{
		fault{"pipeline: a row is marked whatever version it has by then", pipeline + "rowreader.go",
			"p.setVersionOf(index, row)", "p.tracker.SetVersion(index, rowversion.Version{})"},
		endToEnd("TestUpdateRacesWithMark"),
	},
	{
		fault{"pipeline: recorded events that the slot repeats are sent again", pipeline + "reader.go", " || e.Position.Compare(r.done) <= 0", ""},
		endToEnd("TestRestartBeforeTheSlotIsConfirmed"),
	},
	{
		fault{"pipeline: events overtake the record of a parked one", pipeline + "barrier.go", "if !p.barrier.up {", "if true {"},
		endToEnd("TestKilledBetweenParkedEventAndItsRecord"),
	},
	{
		fault{"pipeline: events that a start has found in the stream are sent again", pipeline + "queue.go",
			"case isStored && q.rowReader == nil:", "case false:"},
		endToEnd("TestWorkQueueConsumedThenKilled"),
	},
	{
		fault{"startup: marked_ahead is ignored, so a message marks its row twice", startup + "following.go",
			"if db := e.DB; db.Table.Columns.FollowsRows {", "if db := e.DB; false {"},
		endToEnd("TestRowIsPendingAgainDuringRecovery"),
	},
	{
		fault{"startup: the saved versions of changed rows are ignored", startup + "following.go",
			"changes, err = rowread.ReadChanges(", "_, err = rowread.ReadChanges("},
		endToEnd("TestRowsOfConsumedMessagesAfterCrash"),
	},
	{
		fault{"startup: a crash looks like a clean stop", startup + "commit.go", "cp.Bound = max(cp.Bound, UnrecordedBound)", "cp.Bound = 0"},
		endToEnd("TestStopWithoutAcksIsNotClean"),
	},
	{
		fault{"startup: after a lost slot, consumed messages count as foreign", startup + "tail.go",
			"case m.Gone && !recovery.StoppedCleanly(cp):", "case false && !recovery.StoppedCleanly(cp):"},
		endToEnd("TestSlotLostAndMessagesConsumed"),
	},
	{
		fault{"startup: a backfill includes the rows that the slot delivers", startup + "backlog.go",
			"known: backlog.Known,", "known: map[string]bool{},"},
		wholeHistories,
	},
	{
		fault{"startup: a new marker publishes old rows again", startup + "settings.go", "return checkSweep(ctx, e)", "return nil"},
		endToEnd("TestNewMarkerPublishesNoRowAgain"),
	},
	{
		fault{"recording: the slot is confirmed beyond the checkpoint", recording + "confirm.go", "r.slot.Confirm(safe)", "r.slot.Confirm(state.WALEnd)"},
		recorderStories,
	},
	{
		fault{"recording: the slot is confirmed after a change of the publication", recording + "confirm.go", "if r.publication.changed {", "if false {"},
		recorderStories,
	},
	{
		fault{"recording: a steady flow postpones confirmations for ever", recording + "confirmations.go", "next.began = c.pending[last].began", ""},
		recorderStories,
	},
	{
		fault{"adopt: a move continues in a stream that another outbox uses", "internal/recovery/adoption/decide.go", "\treturn f.Stream.InUse\n}", "\treturn nil\n}"},
		guard{"internal/recovery/adoption", "TestPlans"},
	},
	{
		fault{"recording: a changed publication goes unnoticed", recording + "confirm.go", "if state.Publication == r.publication.fingerprint {", "if true {"},
		recorderStories,
	},
	{
		fault{"recording: the checkpoint's sequence stays behind its events", recording + "round_decisions.go", "Sequence: b.Sequence, ", ""},
		recorderStories,
	},
	{
		fault{"recording: a stop is clean while a crashed relay's copies can land", recording + "round_decisions.go", " && r.tracker.Safe() >= r.earlierEnd", ""},
		recorderStories,
	},
	{
		fault{"recording: outcomes are written before their rows are visible", recording + "round_decisions.go",
			"r.tracker.Batch(limit, state.Snapshot.Visible)", "r.tracker.Batch(limit, func(uint32) bool { return true })"},
		recorderStories,
	},
	{
		fault{"recording: OUTBOX_CONFIRM_DELAY is ignored", recording + "confirmations.go", "due: now.Add(c.delay)", "due: now"},
		recorderStories,
	},
	{
		fault{"startup: with any, a backfill's ids change after a crash", startup + "mode.go",
			" && a.slot.latest.claimed.Phase != record.Backfilling", ""},
		endToEnd("TestAnyStreamBackfillsHaveTheirOwnIDs"),
	},
	{
		fault{"keyed: an aggregate's sequences are compared across streams, so a stored event is repeated after a crash", "sink/keyed/answer.go",
			"at := keyInStream{en.key, stream}", "at := keyInStream{key: en.key}"},
		guard{"sink/keyed", "TestStories"},
	},
	{
		fault{"window: gone messages at the stream's end count as events although a foreign message stands before them", "sink/window/match.go",
			"f.trailing(events, gone, foreign || f.foreign())", "f.trailing(events, gone, foreign)"},
		guard{"sink/window", "TestMatch"},
	},
	{
		fault{"outbox: retention removes parked rows of a table without a publication time", "internal/outbox/retention.go",
			"and {marker} = 'published' and", "and {marker} <> 'pending' and"},
		guard{"internal/outbox", "TestRetentionRemovesWhatIsOldAndPublished"},
	},
	{
		fault{"pipeline: with delete, a backfilled or retried row is deleted although it has changed since it was sent", pipeline + "rows.go",
			`if reason == "" {`, `if reason == "" && t.rowReader != nil {`},
		endToEnd("TestBackfilledRowThatHasChangedIsNotDeleted"),
	},
	{
		fault{"checkpoint: held outcomes lose their versions, so a row's later change is never sent", "checkpoint/advance.go",
			"= sentVersions, badVersions", "= sampleVersions, badVersions"},
		endToEnd("TestRowThatChangesWhileMarksAreRefusedIsSentAgain"),
	},
	{
		fault{"rowread: a row in an unexpected partition counts as deleted unless the whole page is empty", "internal/relay/rowread/rowread.go",
			"r.table.ByTime && page.lacksVisibleRow(q.Wanted)", "r.table.ByTime && len(page.Rows) == 0"},
		endToEnd("TestRowWithAnUnexpectedTimeIsSentAsCommitted"),
	},
	{
		fault{"startup: an interrupted backfill of a joined table is forgotten when another table joins", startup + "backlog.go",
			"slices.Concat(f.unfinished, f.due)", "f.due"},
		guard{"internal/relay/startup", "TestDecideBacklog"},
	},
	{
		fault{"mapping: a retry in an as-is table publishes rows in the order of their ids instead of their creation", "internal/outbox/mapping/outcome.go",
			"order by at, key))", "order by key))"},
		endToEnd("TestAsIsRetryKeepsTheOrderOfCreation"),
	},
	{
		fault{"tableset: an emitted event of an unusable table is left to a backfill, which can't find it", "checkpoint/tableset/unknown.go",
			"isOnlyInSlot := other.Emitted || commit", "isOnlyInSlot := commit"},
		endToEnd("TestEmittedEventWaitsForItsUnusableTable"),
	},
	{
		fault{"recording: a table that was locked while the backlog was listed counts as backfilled", recording + "backlog.go",
			"db.Tables.NoteListed(ctx, unread)", "db.Tables.NoteListed(ctx, nil)"},
		endToEnd("TestTableThatIsLockedDuringTheListingIsBackfilledLater"),
	},
	{
		fault{"inbox: messages are handled while an older one is with another process", "inbox/internal/core/order.go",
			"return !h.hasGap && h.missing == 0", "return !h.hasGap"},
		guard{"internal/test/examples", "TestInboxKeepsOrderUnderFaults"},
	},
	{
		fault{"inbox: a delivery to another process goes unnoticed", "inbox/internal/core/order.go",
			"m.Delivery != h.nextDelivery", "false"},
		guard{"internal/test/examples", "TestInboxKeepsOrderUnderFaults"},
	},
}
