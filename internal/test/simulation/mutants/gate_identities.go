package main

// brokenIdentities has faults that take one outbox for another, or miss a copy of the database.
var brokenIdentities = []guardedFault{
	{
		fault{"identity: a template's copy has its original's source", "checkpoint/provenance/source.go",
			"f.DatabaseOID == 0 || f.DatabaseOID == c.present.DatabaseOID", "true"},
		endToEnd("TestCopyForATenantGetsItsOwnSource"),
	},
	{
		fault{"identity: adopt's word holds for later copies", "checkpoint/provenance/source.go", " && f.MovedTo.isSameDatabase(c.present):", ":"},
		guard{"checkpoint/provenance", "TestChooseEarlierSource"},
	},
	{
		fault{"identity: the answer to a clone names no outbox", startup + "original.go", "err == nil && !recorded.StartedAt.IsZero()", "false"},
		endToEnd("TestServiceFromTheSameImageIsNoClone"),
	},
	{
		fault{"identity: only JetStream carries the question for a clone", "sink/original.go",
			"c.nc.PublishRequest(streamview.UserInfoSubject, subject, nil), ", ""},
		guard{"sink", "TestOriginalIsFoundAcrossACluster"},
	},
}

// brokenLeafReads has faults that cut a leaf node's link, and so keep a relay from starting.
var brokenLeafReads = []guardedFault{
	{
		fault{"leaf: every message is read in base64", "sink/streamview/leaf.go", "info == nil || !s.mayCrossLeaf(info)", "true"},
		guard{"sink", "TestLargeMessagesAreReadBehindALeafNode"},
	},
}
