package main

// undoneFixes take back the fixes of code in the table "Check first" of CHANGELOG.md.
var undoneFixes = []guardedFault{
	{
		fault{"rows: the recheck of a changed row runs a subquery of its own", "internal/outbox/mapping/version.go",
			`unnest(array_agg(id)) from " + list + " where version = '')`, `unnest(array(select id from " + list + " where version = '')))`},
		endToEnd("TestRowsOfTwoPartitionsChangeDuringTheirMark"),
	},
	{
		fault{"inbox: a handler can commit", "inbox/pool.go",
			"cursor with hold for", "cursor for"},
		guard{"internal/test/examples", "TestInboxInGo"},
	},
	{
		fault{"inbox: different ids with invalid bytes get the same key", "inbox/inbox.sql",
			"convert_from(value, pg_client_encoding())", `regexp_replace(encode(value, 'escape'), '\\[0-7]{3}', '?', 'g')`},
		guard{"internal/test/examples", "TestInboxInGo"},
	},
	{
		fault{"restore: a message from a lost timeline is ignored as evidence", "internal/recovery/restore/evidence.go",
			"case followsCleanStop, db.isFromLostTimeline(m),", "case followsCleanStop,"},
		guard{"internal/recovery/restore", "TestFindUndone"},
	},
	{
		fault{"restore: a copy from a template counts as the original", "checkpoint/provenance/store.go",
			"hasOtherOID := r.DatabaseOID != 0 && r.DatabaseOID != r.presentOID", "hasOtherOID := false"},
		guard{"internal/test/drills", "TestAdoptNoticesARollbackToATemplateCopy"},
	},
	{
		fault{"adopt: events that the slot still has are given up", "internal/recovery/adoption/facts.go",
			"return f.Stream.Content == Refillable && !f.hasMoved()", "return false"},
		guard{"internal/recovery/adoption", "TestPlans"},
	},
	{
		fault{"inbox: content that returns is dropped", "inbox/inbox.sql",
			"return found and latest.version <> key_version", "return false"},
		guard{"internal/test/examples", "TestKeysOfInboxInGo"},
	},
	{
		fault{"adopt: rows from the time of a move are left out silently", "internal/relay/startup/adopt_left_out.go",
			"case worst == restore.Lost && a.Facts.Outbox.Keep:", "case false:"},
		guard{"internal/test/drills", "TestKeptRowsOfAMoveAreRepaired"},
	},
	{
		fault{"restore: a restored dump is no evidence of undone events", "internal/recovery/restore/evidence.go",
			"return db.IsCopy || db.IsRestoreRecorded ||", "return db.IsRestoreRecorded ||"},
		guard{"internal/recovery/restore", "TestFindUndone"},
	},
	{
		fault{"verify: after a move, a repair sends the rows from before the relay", "checkpoint/provenance/rows.go",
			"isXminVoid := m.XID == 0 ||", "isXminVoid :="},
		guard{"internal/test/drills", "TestKeptRowsOfAMoveAreRepaired"},
	},
	{
		fault{"recording: a short lock makes the relay skip a table", "internal/relay/recording/rows_followed_several.go",
			"lockAllowance = 3 * time.Second", "lockAllowance = 0 * time.Second"},
		endToEnd("TestShortLockOfOneTableIsWaitedOut"),
	},
	{
		fault{"pipeline: an insert of a locked table is passed without a record", pipeline + "rowreader.go",
			"p.journal.NoteUnread(r.insert.id)", ""},
		endToEnd("TestRowDeletedDuringALongLockIsReported"),
	},
	{
		fault{"verify: the lost messages of an emptied stream count as purged", "internal/ops/verify/gaps.go",
			"if !loss.Reused { // adopt", "if false { // adopt"},
		endToEnd("TestEmptiedStreamIsRepaired"),
	},
	{
		fault{"sink: a stream is never inspected", "sink/inspect.go",
			"ch.inspectedOn.Load() != ch.client.wire.dialed.Load()", "false"},
		endToEnd("TestLostEndIsReportedAfterAReconnect"),
	},
	{
		fault{"streamview: no consumer is beyond its stream's end", "sink/streamview/ahead.go",
			"return position > stream.State.LastSeq", "return false"},
		endToEnd("TestConsumersAreComparedBeforeTheFirstEvent"),
	},
	{
		fault{"facts: a consumer that matches none of our subjects is dropped", "internal/ops/facts/consumers.go",
			"if r.isOursAlone(", "if false && r.isOursAlone("},
		endToEnd("TestNewSubjectNamesTheConsumersThatItCutsOff"),
	},
	{
		fault{"endpoints: one error of the walsender skips a transaction", "internal/relay/endpoints/slotfailures.go",
			"\t\tf.setLatest(failure)\n\t\treturn err", "\t\tf.setLatest(failure)\n\t\tf.repeats = postgres.ConfirmingAttempts"},
		endToEnd("TestWalsenderFailuresThatSkipNothing"),
	},
	{
		fault{"endpoints: one error about the publication replaces the slot", "internal/relay/endpoints/explain.go",
			"case IsPermanent(err, errclass.NoPublication):", "case errclass.Of(err).Is(errclass.NoPublication):"},
		endToEnd("TestWalsenderFailuresThatSkipNothing"),
	},
	{
		fault{"startup: gone messages count as events after the pending statuses have changed", startup + "settings.go",
			"return change.Events && ", "return false && "},
		endToEnd("TestNewPendingStatusMarksNoUnsentRow"),
	},
	{
		fault{"outbox: doctor advises ALTER PUBLICATION, which misses open transactions", "internal/outbox/publication.go",
			"f.Table = t.migrateFault(reason, \"run `outbox-relay migrate` as the table's owner\")", `f.Table = t.migrateFault(reason, "run ALTER PUBLICATION")`},
		endToEnd("TestRepairOfThePublicationMissesNoOpenTransaction"),
	},
	{
		fault{"migrations: a table joins a slot's publication without waiting for its writers", "migrations/functions/outbox_relay_publish.sql",
			"where s.database = current_database()", "where false"},
		guard{"migrations", "TestPublishingWaitsForWritersOnlyIfASlotCouldMissRows"},
	},
	{
		fault{"ops: wait doesn't report parked rows", "internal/ops/wait.go",
			"a.printParkedRows(", "func(...any) {}("},
		endToEnd("TestWayBackReportsParkedRows"),
	},
	{
		fault{"ops: drop doesn't report parked rows", "internal/ops/admin_drop.go",
			"a.printParkedRows(", "func(...any) {}("},
		endToEnd("TestWayBackReportsParkedRows"),
	},
	{
		fault{"tableset: lost messages of an unusable table aren't resent", "checkpoint/tableset/resend.go",
			"if err != nil || now.roster == nil {", "if true {"},
		endToEnd("TestForgottenMessageOfUnusableTable"),
	},
	{
		fault{"recording: a stored event is sent again while its row waits for its mark", pipeline + "rowreader_verdicts.go",
			`"published", page.HasOutcome(row):`, `"published":`},
		endToEnd("TestStoredEventOfALockedRowIsNotRetried"),
	},
	{
		fault{"inspect: a changed due column publishes scheduled rows at once", "internal/inspect/former_kinds.go",
			"if t.Layout.Columns[former.Lost.DueAt] {", "if false {"},
		endToEnd("TestNewMarkerNamesEachKindOfRows"),
	},
	{
		fault{"inspect: a backfill publishes kept rows again after OUTBOX_AFTER_PUBLISH has changed", "internal/inspect/former_kinds.go",
			"case former.Lost.Keeps && ", "case false && "},
		endToEnd("TestBackfillLeavesRowsOfFormerSettings"),
	},
	{
		fault{"migrations: a row in a savepoint overtakes an emitted event", "migrations/functions/outbox_emit.sql",
			"lsn := pg_logical_emit_message(true, 'outbox_relay', '');", ""},
		endToEnd("TestRowInASavepointDoesNotOvertakeAnEmittedEvent"),
	},
	{
		fault{"outbox: a backfill takes rows that commit during the first start for scheduled", "internal/outbox/backlog.go",
			"m.IsDueForBackfill()", "m.IsDue()"},
		endToEnd("TestRowsThatCommitDuringTheFirstStartAreBackfilled"),
	},
	{
		fault{"recovery: a start after a failover doesn't wait for late copies", "internal/recovery/recovery.go",
			"plan.AwaitCopies = replaced || ", "plan.AwaitCopies = replaced && false || "},
		guard{"internal/recovery", "TestDecide"},
	},
	{
		fault{"sink: a cluster gets a stream with one replica by default", "sink/replicas.go",
			"preferredReplicas = 3", "preferredReplicas = 1"},
		guard{"sink", "TestClusterGetsThreeReplicas"},
	},
	{
		fault{"sink: a server that is down counts as a definite refusal of three replicas", "sink/replicas.go",
			"return !slices.Contains(lastingPlacementReasons, reason)", "return false"},
		guard{"sink", "TestCreationWaitsForAServerThatIsDown"},
	},
}
