package main

// brokenHolds has faults that let an event overtake a parked one of its aggregate, or leave a follower parked.
var brokenHolds = []guardedFault{
	{
		fault{"holds: a parked event holds nothing", pipeline + "parking.go", "\t\tp.holds.noteParked(e, reason)\n", ""},
		stories,
	},
	{
		fault{"holds: a session forgets the holds of the last one", pipeline + "holds.go", "\t\th.known.add(aggregate)\n\t}\n\treturn h", "\t\t_ = aggregate\n\t}\n\treturn h"},
		stories,
	},
	{
		fault{"holds: events in flight overtake a refused one", pipeline + "holds.go", "canHold && isRejected {", "canHold && isRejected && false {"},
		endToEnd("TestRefusedEventHoldsEventsInFlight"),
	},
	{
		fault{"holds: matching counts a listed follower as sent", pipeline + "publisher.go", "e != nil && p.holds.listedEarlier.Has(e)", "false"},
		stories,
	},
	{
		fault{"holds: a retry passes an earlier parked event", pipeline + "holds_rows.go", "\t\treturn hold.next[0]\n", "\t\treturn \"\"\n"},
		stories,
	},
	{
		fault{"holds: followers stay parked", pipeline + "holds_release.go", "for err == nil && len(unblocked) > 0 {", "for err == nil && len(unblocked) < 0 {"},
		stories,
	},
	{
		fault{"holds: deleted followers aren't reported", "checkpoint/holds_lost.go", "entry.State == record.Deleted", "false"},
		endToEnd("TestDeletedFollowersAreReported"),
	},
	{
		fault{"holds: published followers are reported as lost", "checkpoint/advance.go", "\tq.addPublishedFollowers(o.Items)\n", ""},
		endToEnd("TestPublishedFollowersAreNotReported"),
	},
	{
		fault{"holds: an event from before the hold is retried last", pipeline + "holds_rows.go", "h.publisher.kind() == retryKind", "false"},
		stories,
	},
	{
		fault{"holds: a refused release ends the session", pipeline + "holds_release.go", "\t\t\treturn pause, nil\n", "\t\t\treturn pause, err\n"},
		stories,
	},
	{
		fault{"retries: rows that don't fit are read at each scan", "internal/relay/housekeeping/retries.go", "; !isPostponed {", "; !isPostponed || true {"},
		guard{"internal/relay/housekeeping", "TestUnfitRowsAreReadOnce"},
	},
}

// brokenDefaults has faults that publish a wrong event, or rows from the table in a wrong order.
var brokenDefaults = []guardedFault{
	{
		fault{"defaults: a pending message can be changed", "migrations/steps_guards.go", "if !t.AllowsUpdates {\n\t\tsteps", "if false {\n\t\tsteps"},
		endToEnd("TestPendingMessageCannotBeChanged"),
	},
	{
		fault{"defaults: a loaded row becomes a new event", "migrations/steps_guards.go", "when (new.id is not null)", "when (false)"},
		endToEnd("TestLoadedRowsAreNotNewEvents"),
	},
	{
		fault{"defaults: the original's relay doesn't answer a clone's", "sink/original.go", "asker != own.Server && isAlive()", "asker == own.Server && isAlive()"},
		endToEnd("TestCloneStopsBesideAQuietOriginal"),
	},
	{
		fault{"defaults: the source follows the database's name", startup + "source.go", "source := configured.Expand(names)", "source := configured.Expand(c.today)"},
		endToEnd("TestSourceOutlastsARenameOfTheDatabase"),
	},
	{
		fault{"defaults: ids sort by the database's language", "internal/outbox/order.go", "return id + ` collate \"C\"`", "return id"},
		endToEnd("TestBuiltInIDsSortByTheirBytes"),
	},
	{
		fault{"defaults: missed rows overtake the slot's older events", startup + "backlog_order.go", "if len(transactions) == 0 {", "if true {"},
		endToEnd("TestMissedRowsWaitForOlderEventsInTheSlot"),
	},
}
