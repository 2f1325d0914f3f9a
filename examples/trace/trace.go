// Package trace lets an event's consumers continue the trace of the request that wrote the event.
package trace

import (
	"context"
	"encoding/json"
	"strings"

	"go.opentelemetry.io/otel/propagation"
)

// Headers returns an event's headers as JSON: traceparent and tracestate of the span in ctx, if it has one.
func Headers(ctx context.Context) string {
	headers := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(ctx, headers)
	text, _ := json.Marshal(headers) // strings can't fail
	return string(text)
}

// Continue returns a context in the trace of an event, given the event's header.
// propagation.HeaderCarrier would find nothing there: it looks for "Traceparent", and NATS header names are case-sensitive.
func Continue(ctx context.Context, header map[string][]string) context.Context {
	carrier := propagation.MapCarrier{}
	for name, values := range header {
		carrier[strings.ToLower(name)] = strings.Join(values, ",")
	}
	return propagation.TraceContext{}.Extract(ctx, carrier)
}
