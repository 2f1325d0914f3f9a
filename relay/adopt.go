package relay

import (
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/internal/adoption"
	"outbox-relay/internal/adoption/port"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/startup"
	"outbox-relay/relay/internal/telemetry"
	"outbox-relay/sink"
)

// Adoption lets an outbox that has moved continue in its stream: its rows were copied to another Postgres
// cluster, or the stream was renamed or copied. Both ends name the cluster and the slot. Adopt changes the
// stream first, which stops the other relay, and the checkpoint last. Until then `run` refuses to start, and
// Adopt can be repeated.
type Adoption struct {
	Move   recovery.Move
	Facts  recovery.Facts
	Stream sink.Description
	// Silence is how long nobody may have published an event before the stream counts as this relay's. A relay
	// elsewhere reads every 30 s whose it is.
	Silence time.Duration

	adoption *startup.Adoption
}

// PrepareAdoption connects to both ends, and finds out what has moved. It changes nothing. The caller closes
// the result. idsKept says that the copied rows have the ids of the old ones: otherwise that is checked, as far as it can be.
func PrepareAdoption(ctx context.Context, config Config, idsKept bool, log *slog.Logger) (*Adoption, error) {
	a := newAdoption(config, log)
	var request adoption.Request
	if idsKept {
		request.Flags = adoption.IDsKept
	}
	if _, err := a.Prepare(ctx, request); err != nil {
		a.Close()
		return nil, err
	}
	return &Adoption{Move: a.Move, Facts: a.Facts, Stream: a.Stream, adoption: a}, nil
}

func newAdoption(config Config, log *slog.Logger) *startup.Adoption {
	report := telemetry.NewReporter(log, telemetry.NewMetrics(prometheus.NewRegistry()))
	return startup.NewAdoption(endpoints.New(config.endpoints(), report), config.Housekeeping.Retention)
}

// withPresentFields returns the adoption with the fields that the caller may have changed.
func (a *Adoption) withPresentFields() *startup.Adoption {
	a.adoption.Move = a.Move
	a.adoption.Facts = a.Facts
	a.adoption.Stream = a.Stream
	a.adoption.Request.Silence = a.Silence
	return a.adoption
}

// Steps describes the steps of Adopt.
func (a *Adoption) Steps() []string {
	// If changed fields cause a refusal, Adopt returns it.
	plan, _ := a.withPresentFields().Plan()
	return describeSteps(plan)
}

func describeSteps(plan adoption.Plan) (descriptions []string) {
	for _, step := range plan.Steps {
		descriptions = append(descriptions, step.What)
	}
	return descriptions
}

// Adopt takes the steps, and calls begin before each.
func (a *Adoption) Adopt(ctx context.Context, begin func(step string)) error {
	return a.withPresentFields().Apply(ctx, begin)
}

// Close closes the connections.
func (a *Adoption) Close() { a.adoption.Close() }

// AdoptLostStream lets the relay continue after its stream was deleted, recreated or restored from an older backup. The
// slot and the checkpoint's position stay, so no unpublished event is lost. approve gets the steps, none if the stream
// has lost nothing, and says whether to take them. It can be repeated after an error.
func AdoptLostStream(ctx context.Context, config Config, log *slog.Logger, approve func(steps []string) (bool, error)) error {
	return Override(ctx, config, log, "stream-lost", approve)
}

// Override carries out an operator's decision where a start refuses. name is that of a flag of the command adopt: stream-lost, stream-end,
// skip-missed, start-over or publish-again. All but the last can be combined, with spaces between them. approve is as for AdoptLostStream.
func Override(ctx context.Context, config Config, log *slog.Logger, name string, approve func(steps []string) (bool, error)) error {
	a := newAdoption(config, log)
	defer a.Close()
	if command := port.FindCommand(ctx); command != nil {
		return command(ctx, a)
	}
	if name == adoption.PublishAgain {
		return a.PublishAgain(ctx, approve)
	}
	flags, err := adoption.ParseFlags(strings.Split(name, " "))
	if err != nil {
		return err
	}
	plan, err := a.Prepare(ctx, adoption.Request{Flags: flags, Silence: adoption.DefaultSilence})
	if err != nil {
		return err
	}
	if isApproved, err := approve(describeSteps(plan)); err != nil || !isApproved {
		return err
	}
	return a.Apply(ctx, func(string) {})
}
