package main

// brokenCommitGate has faults that send an event before its commit is visible, or before the synchronous standbys have it.
var brokenCommitGate = []guardedFault{
	{
		fault{"commit gate: an invisible transaction is admitted", recording + "gate.go",
			"return commit < a.before && a.snapshot.Visible(xid)", "return commit < a.before"},
		guard{"internal/relay/recording", "TestAdmittedCommits"},
	},
	{
		fault{"commit gate: a visible commit counts as replicated", recording + "gate.go", "if view.HasStandbys {", "if false {"},
		guard{"internal/relay/recording", "TestAdmittedCommits"},
	},
	{
		fault{"commit gate: a cancelled wait counts as the standbys' answer", recording + "gate.go", " || g.conn.hasCancelledWait", ""},
		endToEnd("TestEventWaitsForTheSynchronousStandby"),
	},
	{
		fault{"commit gate: rows from the table don't wait for the standbys", recording + "gate.go",
			"isReplicated := !g.recorder.shared.hasStandbys.Load()", "isReplicated := true"},
		wholeHistories,
	},
	{
		fault{"commit gate: an admitted event overtakes a waiting one", pipeline + "queue.go", " && len(q.inserts) == 0 && ", " && "},
		stories,
	},
}
