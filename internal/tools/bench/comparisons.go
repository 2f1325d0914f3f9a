package main

import (
	"context"
	"fmt"
	"io"

	"outbox-relay/internal/tools/bench/measure"
)

// comparison is a measurement with a table of its own. Each call of addRound adds to every line, or to none.
type comparison struct {
	name     string // for -only
	columns  []string
	addRound func(s *servers, ctx context.Context, p plan, round int, sheet *measure.Sheet) error
}

var comparisons = []comparison{
	{"writes", writeColumns, (*servers).compareWrites},
	{"poller on a backlog", backlogColumns, (*servers).compareBacklogs},
	{"poller at steady rates", steadyColumns, (*servers).compareSteady},
	{"floor of a backlog", floorColumns, (*servers).compareFloors},
	{"fast ingest", fastIngestColumns, (*servers).compareFastIngest},
	{"Debezium", debeziumColumns, (*servers).compareWithDebezium},
	{"cost at steady rates", steadyCostColumns, (*servers).compareSteadyCosts},
	{"wait", waitColumns, (*servers).compareWaits},
	{"pauses", pauseColumns, (*servers).comparePauses},
	{"pauses after faults", faultPauseColumns, (*servers).compareFaultPauses},
	{"rows on a backlog", followedBacklogColumns, (*servers).compareFollowedBacklogs},
	{"rows at a steady rate", followedLatencyColumns, (*servers).compareFollowedLatency},
	{"rows that are scheduled", scheduledColumns, (*servers).compareScheduled},
	{"rows that fall due", fallingDueColumns, (*servers).compareFallingDue},
	{"stream modes on a backlog", modeBacklogColumns, (*servers).compareModesOnBacklogs},
	{"stream modes at a steady rate", modeLatencyColumns, (*servers).compareModesAtSteadyRate},
	{"distance, latency", distantLatencyColumns, (*servers).compareDistantLatency},
	{"distance, backlog", distantBacklogColumns, (*servers).compareDistantBacklogs},
	{"builds with rows on a backlog", buildBacklogColumns, buildComparison{"rows", measureBuildOnBacklog}.addRound},
	{"builds with rows at steady rates", buildSteadyColumns, buildComparison{"rows", measureBuildAtSteadyRates}.addRound},
	{"builds with inserts on a backlog", buildBacklogColumns, buildComparison{"inserts", measureBuildOnBacklog}.addRound},
	{"builds with inserts, 1 a transaction", buildSinglesColumns, buildComparison{"inserts", measureBuildOnSingles}.addRound},
	{"builds with inserts at steady rates", buildSteadyColumns, buildComparison{"inserts", measureBuildAtSteadyRates}.addRound},
	{"inbox", inboxColumns, (*servers).compareInboxes},
	{"concurrency of consumers", concurrencyColumns, (*servers).compareConcurrency},
	{"adapters of consumers", adapterColumns, (*servers).compareAdapters},
	{"memory of consumers", inboxMemoryColumns, (*servers).compareInboxMemory},
	{"consumers from commit to effect", endToEndColumns, (*servers).compareEndToEnd},
	{"bulk update", bulkUpdateColumns, (*servers).compareBulkUpdates},
}

// runComparisons adds the tables of the plan's comparisons to the report.
func (s *servers) runComparisons(ctx context.Context, p plan, r *Report, progress io.Writer) error {
	for _, c := range p.comparisons {
		sheet := &measure.Sheet{Columns: c.columns}
		r.Sheets = append(r.Sheets, sheet)
		for round := range p.rounds {
			if err := c.addRound(s, ctx, p, round, sheet); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
			_, _ = fmt.Fprintf(progress, "round %d, %s\n", round+1, c.name)
		}
	}
	return nil
}
