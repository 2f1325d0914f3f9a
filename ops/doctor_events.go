package ops

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/store/sweep"
	"outbox-relay/outbox"
)

// eventChecks are the names of the checks for events that would be published never, twice or late.
var eventChecks = []string{"statuses", "skipped", "marker", "ids", "unique_keys", "old_rows", "payloads", "time_zone", "backups",
	"other_roles", "other_publisher", "indexes", "sweep"}

// checkEvents reports events that the relay doesn't publish.
func (e *examination) checkEvents(ctx context.Context) {
	tables, _, err := e.Config.Table.Join(ctx, e.sql)
	if err == nil {
		tables, err = tables.Resolve(ctx, e.sql)
	}
	if err != nil || !e.table {
		e.skip("the table differs from what migrate creates", eventChecks...)
		return
	}
	if e.inspection == nil {
		e.skip("the relay's tables could not be read", "statuses", "skipped", "other_publisher")
	} else {
		e.inspection.admin.Table = tables
		e.report(ctx, "statuses", "the newest rows have a known status")
		e.report(ctx, "skipped", "the relay has recorded no skipped row or message")
		e.report(ctx, "other_publisher", "the relay has lately found no row that somebody else had marked")
	}
	check := func(name, state string, find tableFinder, good string) {
		switch found, err := find(ctx, e.sql, tables); {
		case err != nil:
			e.skip(err.Error(), name)
		case len(found) > 0:
			e.add(name, state, joinFaults(found))
		default:
			e.ok(name, "%s", good)
		}
	}
	checkZone := func(ctx context.Context, conn *pgx.Conn, t outbox.Table) error {
		return inspect.CheckZone(ctx, conn, t, e.zone)
	}
	check("marker", stateFault, findInEach(inspect.CheckMarkerValues), "no type or constraint refuses the values that the relay writes")
	check("ids", stateFault, findInEach(checkUniqueIDs), "none is known to repeat")
	check("unique_keys", stateWarning, findInEach(inspect.CheckUniqueKeys), "none lets a pending row absorb a later change")
	if e.mayStopBeforeFirstSweep(ctx, tables) {
		check("old_rows", stateWarning, findUnsweptRows, "none stops the next start")
	} else {
		check("old_rows", stateFault, e.findOldRows, "none stops the next start")
	}
	check("payloads", stateFault, findInEach(inspect.CheckLargeObjects), "none refers to a large object")
	check("time_zone", stateWarning, findInEach(checkZone), "no default writes the time of another zone than "+pgtime.ZoneName(tables.Columns.Zone))
	check("backups", stateWarning, inspect.FindDumpRoles, "each role that can dump the application's tables can dump the relay's")
	check("other_roles", stateWarning, inspect.FindUnintendedRoles, "none is known to have the relay's or a writer's privileges by accident")
	check("indexes", stateWarning, findInEach(inspect.CheckIndexes), "none is known to slow down lookups by id")
	if tables.Columns.FollowsRows {
		check("sweep", stateWarning, sweep.FindUnindexed, "it reads only rows that are pending and due")
	} else {
		e.ok("sweep", "not needed: the relay follows inserts")
	}
}

// joinFaults lists all faults in one line of the report, with the remedy of the first.
func joinFaults(faults []*fault.Error) *fault.Error {
	joined := *faults[0]
	for _, f := range faults[1:] {
		joined.What += "; " + f.What
	}
	return &joined
}
