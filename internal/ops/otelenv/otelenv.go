// Package otelenv checks the OTEL_ variables before OpenTelemetry's SDK reads them. A platform often sets them for all its programs,
// so the relay's start and doctor treat a fault as a loss of spans, and never as a reason to stop.
//
// Source: https://opentelemetry.io/docs/specs/otel/configuration/sdk-environment-variables/
package otelenv

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"go.opentelemetry.io/otel/sdk/resource"

	"outbox-relay/internal/fault"
)

// ExporterPrefixes begin the names of the exporter's variables.
var ExporterPrefixes = []string{"OTEL_EXPORTER_OTLP_", "OTEL_EXPORTER_OTLP_TRACES_"}

// orTurnOff ends each remedy.
const orTurnOff = "; if you need no spans from the relay, set OTEL_TRACES_EXPORTER=none"

// Check reports whether the variables ask for spans. If the relay can't export them that way, the error is a *fault.Error.
//
// Unlike the specification, the relay has no exporter by default. It exports only if OTEL_TRACES_EXPORTER or an endpoint is set.
func Check(ctx context.Context) (isWanted bool, err error) {
	endpoint := os.Getenv("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") + os.Getenv("OTEL_EXPORTER_OTLP_ENDPOINT")
	exporters := strings.Fields(strings.ReplaceAll(readEnum("OTEL_TRACES_EXPORTER"), ",", " "))
	switch {
	case readEnum("OTEL_SDK_DISABLED") == "true", slices.Contains(exporters, "none"), len(exporters) == 0 && endpoint == "":
		return false, nil
	case len(exporters) > 0 && !slices.Contains(exporters, "otlp"):
		return true, &fault.Error{What: fmt.Sprintf("OTEL_TRACES_EXPORTER is %q, and the relay has only otlp", os.Getenv("OTEL_TRACES_EXPORTER")),
			Remedy: "set it to otlp" + orTurnOff}
	}
	return true, cmp.Or(checkProtocol(), checkFiles(), checkQueueSizes(), checkResource(ctx))
}

// readEnum returns a value for which letter case doesn't matter.
func readEnum(variable string) string { return strings.ToLower(strings.TrimSpace(os.Getenv(variable))) }

func checkProtocol() error {
	variable := "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"
	if readEnum(variable) == "" {
		variable = "OTEL_EXPORTER_OTLP_PROTOCOL"
	}
	if protocol := readEnum(variable); protocol == "" || protocol == "http/protobuf" {
		return nil
	}
	return &fault.Error{What: fmt.Sprintf("%s is %q, and the relay has only http/protobuf", variable, os.Getenv(variable)),
		Remedy: "set it to http/protobuf, and the endpoint to the collector's port for HTTP, which is usually 4318" + orTurnOff}
}

// checkFiles refuses a certificate or key whose reading might never end. The exporter reads them without a limit of size or time.
func checkFiles() error {
	for _, prefix := range ExporterPrefixes {
		for _, name := range []string{"CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"} {
			path := strings.TrimSpace(os.Getenv(prefix + name))
			if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
				return &fault.Error{What: prefix + name + " names a pipe, device or folder, which could block the relay", Remedy: "name a regular file" + orTurnOff}
			}
		}
	}
	return nil
}

// maxQueuedSpans limits the SDK's queue and batch. It allocates both at the start, and panics at a size that is negative or huge.
const maxQueuedSpans = 1 << 20

func checkQueueSizes() error {
	for _, variable := range []string{"OTEL_BSP_MAX_QUEUE_SIZE", "OTEL_BSP_MAX_EXPORT_BATCH_SIZE"} {
		size, err := strconv.Atoi(os.Getenv(variable))
		if err == nil && (size < 0 || size > maxQueuedSpans) { // the SDK ignores a value that is not a number
			return &fault.Error{What: fmt.Sprintf("%s is %d", variable, size),
				Remedy: fmt.Sprintf("unset it, or write a number from 1 to %d", maxQueuedSpans) + orTurnOff}
		}
	}
	return nil
}

func checkResource(ctx context.Context) error {
	if _, err := resource.New(ctx, resource.WithFromEnv()); err != nil {
		return &fault.Error{What: "OTEL_RESOURCE_ATTRIBUTES can't be read: " + err.Error(), Remedy: "write it as key=value,key=value" + orTurnOff}
	}
	return nil
}
