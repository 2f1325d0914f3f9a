package main

// brokenInbox has faults that let a consumer lose an effect, or get a wrong event.
var brokenInbox = []guardedFault{
	{
		fault{"inbox: an ack follows a commit that isn't flushed", "inbox/inbox.sql", "set_config('synchronous_commit', 'local', true)", "''"},
		guard{"internal/test/examples", "TestInboxFlushesBeforeItAcknowledges"},
	},
	{
		fault{"inbox: a handler gets the events of another subject", "inbox/internal/core/lanes.go", " || !p.isOwn(m)", ""},
		guard{"internal/test/examples", "TestInboxInGo"},
	},
	{
		fault{"inbox: a dead letter holds nothing", "inbox/inbox.sql", "if result is null and has_holders then", "if false then"},
		guard{"internal/test/examples", "TestInboxInGo"},
	},
	{
		fault{"inbox: an event passes an older one with its key", "inbox/internal/core/lanes.go", " || blocked.has(m)", ""},
		guard{"internal/test/examples", "TestInboxKeepsEachKeyInOrderUnderFaults"},
	},
	{
		fault{"inbox: the proof of order ignores missing messages", "inbox/internal/core/order.go", "return !h.hasGap && h.missing == 0", "return !h.hasGap"},
		guard{"internal/test/examples", "TestInboxKeepsEachKeyInOrderUnderFaults"},
	},
	{
		fault{"inbox: with concurrency, the place skips unhandled events", "inbox/internal/core/work.go", "j.seen = append(j.seen, m.Sequence)", "j.seen = nil"},
		guard{"internal/test/examples", "TestInboxInGo"},
	},
	{
		fault{"inbox: a restore goes unnoticed", "inbox/inbox.sql", "if not inbox_lacks_effects(d, info) then", "if true then"},
		guard{"internal/test/examples", "TestInboxInGo"},
	},
	{
		fault{"inbox: an ORM's report of a commit is believed", "inbox/adapter_database.go", "if doubt != nil {", "if false {"},
		guard{"internal/test/examples", "TestInboxAcknowledgesOnlyCommitsOfGORM"},
	},
}
