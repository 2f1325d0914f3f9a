package checks

import (
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/problem"
)

var incidentChecks = []*Check{
	newGapCheck(Check{Kind: problem.RowsDiffer}, gapDescribers{provenance.ChangedRows: describeChangedRows}),
	newGapCheck(Check{Kind: problem.PhantomEvents}, gapDescribers{provenance.PhantomEvents: describeUndoneEvents}),
	newGapCheck(Check{Kind: problem.RestoreUnchecked}, gapDescribers{
		provenance.UncheckedEvents: describeUncheckedEvents,
		provenance.UncheckedRows:   describeUncheckedRows,
	}),
	newGapCheck(Check{Kind: problem.SkipsUnrecorded}, gapDescribers{provenance.UnrecordedSkips: describeUnrecordedSkips}),
	newGapCheck(Check{Name: "old_statuses", Kind: problem.SkipsUnrecorded}, gapDescribers{provenance.UnknownStatuses: describeSkippedStatuses}),
}

func describeChangedRows(gap provenance.Gap, s facts.Settings) *fault.Error {
	finding := &fault.Error{What: problem.RowsDiffer.Message + describeIncident(gap, "ids")}
	if s.UsesOwnStream() {
		finding.Remedy = "`outbox-relay verify` lists the rows whose payload differs. To prevent more, " + problem.RowsDiffer.Remedy
	}
	return finding
}

func describeUndoneEvents(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: problem.PhantomEvents.Message + describeIncident(gap, "ids")}
}

func describeUncheckedEvents(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: "the last published events couldn't be checked against the database, after Postgres was restarted, promoted or restored" +
		describeIncident(gap, "ids")}
}

func describeUncheckedRows(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: "the rows from before the move couldn't be checked: the old relay may not have published them all" + describeIncident(gap, "tables"),
		Remedy: "nothing is wrong if the application wrote no row after `outbox-relay wait` had last succeeded. Otherwise publish the rows " +
			"since then with " + fault.Replay + ". In both cases, then " + acceptGaps}
}

func describeUnrecordedSkips(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: problem.SkipsUnrecorded.Message + describeIncident(gap, "reasons")}
}

func describeSkippedStatuses(gap provenance.Gap, _ facts.Settings) *fault.Error {
	return &fault.Error{What: "a backfill has skipped rows with an unknown status" + describeIncident(gap, "tables"),
		Remedy: "count the rows by their status to find them, and see docs/rare-faults.md#skipped-events; then " + acceptGaps}
}

// describeIncident returns the times and examples of an incident, in parentheses after a space. label says what the examples are.
func describeIncident(gap provenance.Gap, label string) string {
	incident := gap.Incident
	text := "seen at " + figure.Time(incident.First)
	if incident.Last.After(incident.First) {
		text += ", and last at " + figure.Time(incident.Last)
	}
	if len(incident.Examples) > 0 {
		text += "; " + label + " " + incident.ListExamples()
	}
	return " (" + text + ")"
}
