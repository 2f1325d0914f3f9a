package main

// brokenRefills has faults that leave the loss of a power cut at NATS unhealed, or bring back messages that were removed on purpose.
var brokenRefills = []guardedFault{
	{
		fault{"refill: a stream that has gone back isn't refilled", "internal/recovery/recovery.go", "\t\t\tplan.Rewind = f.rewind()\n", ""},
		endToEnd("TestRefillAfterTheSequenceWentBack"),
	},
	{
		fault{"refill: another stream is taken for the relay's own", "internal/recovery/recovery.go",
			" || !s.Rewind.IsVerified && !s.Created.Equal(f.Checkpoint.StreamCreated)", ""},
		guard{"internal/recovery", "TestDecide"},
	},
	{
		fault{"refill: a hole counts as deleted on purpose", "internal/recovery/missing.go", "Intersect(ours).Minus(m.Removable)", "Intersect(ours).Minus(m.Holes)"},
		wholeHistories,
	},
	{
		fault{"refill: the loss of all messages counts as a purge", "internal/recovery/missing.go",
			"return m.Front.Intersect(seqset.Between(1, m.Recent.ExpiredUpTo))", "return m.Front"},
		wholeHistories,
	},
	{
		fault{"refill: a purge without a restart counts as a loss", "internal/recovery/missing.go", "return m.Recent.Server != m.Process", "return true"},
		guard{"internal/recovery", "TestJudgeMissing"},
	},
	{
		fault{"refill: a deletion isn't remembered until the next restart", "internal/relay/audit/recent.go", ", Deleted: verdict.Deleted}", "}"},
		endToEnd("TestRemovedMessagesAreNotRefilled"),
	},
	{
		fault{"refill: a deleted row's sequence isn't filled", pipeline + "refill.go", "if lost.Former.Sequence < r.nextSequence {", "if true {"},
		stories,
	},
	{
		fault{"refill: a changed row is sent as the lost event", pipeline + "refill.go", "return row.Digest != m.Version", "return false"},
		endToEnd("TestRefillOfSweptAndChangedRows"),
	},
	{
		fault{"refill: a start doesn't match an unfinished refill", startup + "match.go", "if checkpoint.IsRefilling(m.checkpoint) {", "if checkpoint.IsRefilling(m.checkpoint) && false {"},
		endToEnd("TestRefillFindsItsUnrecordedMessages"),
	},
	{
		fault{"refill: it begins although the stream has unrecorded events", startup + "match.go", " && m.found.Proved == 0 {\n\t\treturn matching{}, beginRefill",
			" {\n\t\treturn matching{}, beginRefill"},
		endToEnd("TestRefillWaitsForUnrecordedEvents"),
	},
	{
		fault{"refill: an old purge is undone", "internal/recovery/missing.go", "m.selectUpTo(m.Recent.OldUpTo)", "m.selectUpTo(0)"},
		wholeHistories,
	},
	{
		fault{"refill: a backup's list undoes a purge", "checkpoint/record/recent.go", "max(r.RestoredUpTo, earlier.LastRange().Last)", "earlier.LastRange().Last"},
		guard{"internal/recovery", "TestJudgeMissing"},
	},
	{
		fault{"refill: an unseen power cut counts as a deletion", "internal/recovery/missing.go", "case m.MayMissRestarts:", "case false:"},
		guard{"internal/recovery", "TestJudgeMissing"},
	},
	{
		fault{"refill: a restarted server is believed", "internal/recovery/missing.go", "v.NeedsSamples = !m.IsSampled &&", "v.NeedsSamples = false &&"},
		endToEnd("TestLossThatNATSStillCountsIsRefilled"),
	},
	{
		fault{"refill: new events take the sequences that no row can fill", pipeline + "refill.go", "return batchRow{}, r.abandon()",
			"return describeReplacement(lost, record.Message{Run: run}, nil), nil"},
		stories,
	},
	{
		fault{"refill: an emptied row is sent as the lost event", pipeline + "refill.go", "return row.Event.Checksum().Contradicts(m.Checksum)", "return false"},
		stories,
	},
	{
		fault{"refill: an event that no longer fits is sent", pipeline + "refill.go", " || !r.fits(row, run) {", " {"},
		stories,
	},
	{
		fault{"refill: the confirm delay runs out while the stream is away", recording + "confirm.go", "if r.isStreamInDoubt() {", "if false {"},
		recorderStories,
	},
}
