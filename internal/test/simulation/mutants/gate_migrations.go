package main

const refuseCorrection = "migrations/functions/outbox_relay_refuse_correction.sql"

var corrections = guard{"migrations", "TestOnlyCorrectionsAreRefused"}

// brokenMigrations has faults in what migrate installs or checks.
var brokenMigrations = []guardedFault{
	{
		fault{"migrations: an event can be replaced by DELETE and INSERT", "migrations/steps_guards.go", "t.deleteGuardStep(), ", ""},
		corrections,
	},
	{
		fault{"migrations: an earlier row counts as a correction", refuseCorrection, `kept_id > old.id::text collate "C"`, "kept_id <> ''"},
		corrections,
	},
	{
		fault{"migrations: the search for a correction reads another role's table", refuseCorrection, " and pg_get_userbyid(relowner) = current_user", ""},
		guard{"migrations", "TestCorrectionGuardLeavesAnotherRolesTableAlone"},
	},
	{
		fault{"migrations: a new column stops a subscription", "migrations/check_subscribers.sql", "if suspects is not null then", "if false then"},
		endToEnd("TestUpgradeWaitsForTheSubscriber"),
	},
}
