package startup

import (
	"context"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/relay/endpoints"
)

// recordSource returns the source of the session's messages, with the names that the outbox had at its first start.
func recordSource(ctx context.Context, e *endpoints.Conns) (string, error) {
	facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
	if err != nil {
		return "", err
	}
	today := provenance.NewSourceNames(e.System.Database, e.DB.Table.Slot)
	names, err := facts.KeepSourceNames(ctx, today)
	if err != nil {
		return "", err
	}
	configured := e.Config.Source
	source := configured.Expand(names)
	if source != configured.Expand(today) {
		e.Report.Log.Info("keeping the source of earlier events, although the database or the slot has another name", "source", source)
	}
	return source, nil
}
