package ops

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	semconv "go.opentelemetry.io/otel/semconv/v1.43.0"
	"go.opentelemetry.io/otel/trace"

	"outbox-relay/internal/base/repeat"
	"outbox-relay/internal/ops/otelenv"
	"outbox-relay/internal/relay"
)

// Tracing makes one span for each event whose row has a traceparent in its headers, from its commit to its
// ack, and exports them by OTLP over HTTP. It never holds the relay up: spans that can't be exported as
// fast as they arrive are dropped.
type Tracing struct {
	provider *sdktrace.TracerProvider // owns the exporter and its queue
	tracer   trace.Tracer
	name     string // of the spans: the same for all events, so that backends can group them
	template string // OUTBOX_SUBJECT, an attribute of the spans

	log *slog.Logger
	// hasWarnedOfParent is set once the log has the warning about an invalid traceparent.
	hasWarnedOfParent atomic.Bool
}

// flushing is how long Stop waits for the last spans to be exported.
const flushing = 2 * time.Second

// StartTracing starts the exporter that the standard OTEL_ variables ask for; nil: they ask for none. An
// ErrUsage names the variable that asks for what the relay does not have. template is OUTBOX_SUBJECT.
func StartTracing(ctx context.Context, version, template string, log *slog.Logger) (*Tracing, error) {
	isWanted, err := otelenv.Check(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUsage, err)
	}
	if !isWanted {
		return nil, nil
	}
	// The SDK reports failed exports to this global handler only.
	otel.SetErrorHandler(exportErrors{repeat.New(log), newCollectorRedactor()})
	// The environment comes last, so that OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES override the rest.
	about, err := resource.New(ctx, resource.WithTelemetrySDK(),
		resource.WithAttributes(semconv.ServiceName("outbox-relay"), semconv.ServiceVersion(version)), resource.WithFromEnv())
	if err != nil {
		return nil, fmt.Errorf("%w: OTEL_RESOURCE_ATTRIBUTES: %w", ErrUsage, err)
	}
	exporter, err := otlptracehttp.New(ctx)
	if err != nil {
		return nil, fmt.Errorf("%w: OTEL_EXPORTER_OTLP_: %s", ErrUsage, newCollectorRedactor().Replace(err.Error()))
	}
	provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(exporter), sdktrace.WithResource(about))
	log.Info("tracing", "exporter", "otlp")
	return &Tracing{provider: provider, name: "publish " + template, template: template, log: log,
		tracer: provider.Tracer("outbox-relay", trace.WithInstrumentationVersion(version), trace.WithSchemaURL(semconv.SchemaURL))}, nil
}

// Done implements relay.Tracer. The span is a child of the one that the application has put into the row's
// headers as traceparent, in any letter case; without it there is no span.
func (t *Tracing) Done(done relay.Done) {
	headers := readTraceHeaders(done.Event.Headers)
	ctx := propagation.TraceContext{}.Extract(context.Background(), headers)
	if !trace.SpanContextFromContext(ctx).IsValid() {
		if headers["traceparent"] != "" && t.hasWarnedOfParent.CompareAndSwap(false, true) {
			t.log.Warn("an event gets no span, since its traceparent header is invalid; later such events are not logged", "id", string(done.Event.ID),
				"remedy", "in the application, write traceparent as one string, such as 00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01. "+
					"Go's http.Header and nats.Header give a list instead")
		}
		return
	}
	_, span := t.tracer.Start(ctx, t.name, trace.WithSpanKind(trace.SpanKindProducer), trace.WithTimestamp(began(done)))
	if span.IsRecording() {
		t.describe(span, done)
	}
	span.End(trace.WithTimestamp(done.At))
}

// readTraceHeaders returns a row's headers under their lower-case names, with the values that its message has. A name that is
// already in lower case wins over other spellings.
func readTraceHeaders(object []byte) propagation.MapCarrier {
	var members map[string]json.RawMessage
	_ = json.Unmarshal(object, &members) // headers that are no object have no trace
	headers := propagation.MapCarrier{}
	for name, value := range members {
		var text string
		if json.Unmarshal(value, &text) != nil {
			text = string(value)
		}
		lowerName := strings.ToLower(name)
		if name == lowerName || members[lowerName] == nil {
			headers[lowerName] = text
		}
	}
	return headers
}

// began is when the span starts: at the commit, by Postgres's clock. The commit of a row that is published
// from the table is not known; then it is when the event was sent, or, if it never was, when its outcome
// was known.
func began(done relay.Done) time.Time {
	switch {
	case !done.Event.Commit.IsZero():
		return done.Event.Commit
	case !done.Sent.IsZero():
		return done.Sent
	}
	return done.At
}

// describe sets the attributes of OpenTelemetry's conventions for messaging, and a few of the relay's own.
// An event that was parked is an error with its reason; one that was stored has its sequence.
func (t *Tracing) describe(span trace.Span, done relay.Done) {
	span.SetAttributes(
		semconv.MessagingSystemKey.String("nats"),
		semconv.MessagingOperationName("publish"), semconv.MessagingOperationTypeSend,
		semconv.MessagingDestinationName(done.Subject), semconv.MessagingDestinationTemplate(t.template),
		semconv.MessagingMessageID(done.Event.MessageID()), semconv.MessagingMessageBodySize(len(done.Event.Payload)),
		attribute.String("outbox_relay.stream", done.Stream),
		attribute.String("outbox_relay.position", done.Event.Position.String()),
	)
	if !done.Sent.IsZero() {
		span.AddEvent("sent", trace.WithTimestamp(done.Sent))
	}
	if done.Reason != "" {
		span.SetAttributes(semconv.ErrorTypeKey.String("rejected"))
		span.SetStatus(codes.Error, done.Reason)
		return
	}
	span.SetAttributes(attribute.Int64("outbox_relay.sequence", int64(done.Sequence)))
}

// Stop exports the spans that are left, for at most 2 s, and discards the others.
func (t *Tracing) Stop() {
	ctx, cancel := context.WithTimeout(context.Background(), flushing)
	defer cancel()
	if err := t.provider.Shutdown(ctx); err != nil {
		otel.Handle(err)
	}
}

// exportErrors logs errors of the SDK. A collector that is away fails every batch, so they are logged as
// one lasting cause. The SDK does not report when exports succeed again: without another error for a while,
// they are taken to.
type exportErrors struct {
	cause    *repeat.Cause
	redactor *strings.Replacer
}

// Handle implements otel.ErrorHandler.
func (e exportErrors) Handle(err error) {
	e.cause.Again("spans are not exported", "error", e.redactor.Replace(err.Error()), "remedy", "check OTEL_EXPORTER_OTLP_ENDPOINT and the collector")
	e.cause.Lapse("spans are exported again")
}
