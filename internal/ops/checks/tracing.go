package checks

import (
	"context"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/otelenv"
)

// tracingChecks find the OTEL_ variables with which a relay would publish without spans.
var tracingChecks = []*Check{{Name: "tracing", judge: judgeTracing}}

func judgeTracing(ctx context.Context, _ *facts.Set) (Result, error) {
	_, err := otelenv.Check(ctx)
	if err == nil {
		return report(), nil
	}
	unusable := fault.Of(err)
	return advise(&fault.Error{What: "events are published without spans: " + unusable.What, Remedy: unusable.Remedy}), nil
}
