package checks

import (
	"context"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/ops/internal/facts"
	"outbox-relay/ops/internal/figure"
)

// incidentChecks report the incidents that the relay has recorded, until an operator accepts them.
var incidentChecks = []*Check{
	{Kind: problem.RowsDiffer, Scope: EachSurvey, needs: []string{"postgres.migrations"}, judge: judgeChangedRows},
	{Kind: problem.PhantomEvents, Scope: EachSurvey, needs: []string{"postgres.migrations"},
		judge: reportIncident(provenance.PhantomEvents, "ids", fault.Error{What: problem.PhantomEvents.Message})},
	{Kind: problem.SkipsUnrecorded, Scope: EachSurvey, needs: []string{"postgres.migrations"},
		judge: reportIncident(provenance.UnrecordedSkips, "reasons", fault.Error{What: problem.SkipsUnrecorded.Message})},
	{Name: "old_statuses", Kind: problem.SkipsUnrecorded, Scope: EachSurvey, needs: []string{"postgres.migrations"},
		judge: reportIncident(provenance.UnknownStatuses, "tables", fault.Error{What: "a backfill has skipped rows with an unknown status",
			Remedy: "count the rows by their status to find them, and see docs/incidents.md#skipped-events; then " + acceptGaps})},
}

func judgeChangedRows(ctx context.Context, f *facts.Set) (Result, error) {
	finding := fault.Error{What: problem.RowsDiffer.Message}
	if f.Settings.UsesOwnStream() {
		finding.Remedy = "`outbox-relay verify` lists the rows whose payload differs. To prevent more, " + problem.RowsDiffer.Remedy
	}
	return reportIncident(provenance.ChangedRows, "ids", finding)(ctx, f)
}

// reportIncident returns a judge that adds the times and examples of an open incident to a finding. label says what the examples are.
func reportIncident(kind provenance.IncidentKind, label string, finding fault.Error) judge {
	return withFact(pickRecord, func(record *provenance.Record, _ facts.Settings) Result {
		incident, isOpen := record.OpenIncident(kind)
		switch {
		case isOpen:
			return report(&fault.Error{What: finding.What + " (" + describeIncident(incident, label) + ")", Remedy: finding.Remedy})
		case !record.CanStore: // the relay's own report then stays on its board
			return skip("the checkpoint has no place for incidents")
		}
		return report()
	})
}

func describeIncident(incident provenance.Incident, label string) string {
	text := "seen at " + figure.Time(incident.First)
	if incident.Last.After(incident.First) {
		text += ", and last at " + figure.Time(incident.Last)
	}
	if len(incident.Examples) > 0 {
		text += "; " + label + " " + incident.ListExamples()
	}
	return text
}
