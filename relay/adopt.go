package relay

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/recovery"
	"outbox-relay/relay/internal/endpoints"
	"outbox-relay/relay/internal/startup"
	"outbox-relay/relay/internal/telemetry"
	"outbox-relay/replication"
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
	if err := a.Prepare(ctx, idsKept, config.Housekeeping.Retention); err != nil {
		a.Close()
		return nil, err
	}
	return &Adoption{Move: a.Move, Facts: a.Facts, Stream: a.Stream, adoption: a}, nil
}

func newAdoption(config Config, log *slog.Logger) *startup.Adoption {
	report := telemetry.NewReporter(log, telemetry.NewMetrics(prometheus.NewRegistry()))
	return startup.NewAdoption(endpoints.New(config.endpoints(), report))
}

// withPresentFields returns the adoption with the fields that the caller may have changed.
func (a *Adoption) withPresentFields() *startup.Adoption {
	a.adoption.Move, a.adoption.Facts, a.adoption.Stream, a.adoption.Silence = a.Move, a.Facts, a.Stream, a.Silence
	return a.adoption
}

// Steps describes the steps of Adopt.
func (a *Adoption) Steps() []string { return a.withPresentFields().Steps() }

// Adopt takes the steps, and calls begin before each.
func (a *Adoption) Adopt(ctx context.Context, begin func(step string)) error {
	return a.withPresentFields().Adopt(ctx, begin)
}

// Close closes the connections.
func (a *Adoption) Close() { a.adoption.Close() }

// AdoptLostStream lets the relay continue after its stream was deleted, recreated or restored from an older backup. The
// slot and the checkpoint's position stay, so no unpublished event is lost. approve gets the steps, none if the stream
// has lost nothing, and says whether to take them. It can be repeated after an error.
func AdoptLostStream(ctx context.Context, config Config, log *slog.Logger, approve func(steps []string) (bool, error)) error {
	return Override(ctx, config, log, "stream-lost", approve)
}

// publishAgain is the decision that can be made next to a running relay, since it doesn't move the checkpoint.
const publishAgain = "publish-again"

var overrides = map[string]startup.Override{
	"stream-lost": (*startup.Adoption).StreamLost, "stream-end": (*startup.Adoption).StreamEnd,
	"skip-missed": (*startup.Adoption).SkipMissed, "start-over": (*startup.Adoption).StartOver,
}

// Override carries out an operator's decision where a start refuses. name is that of a flag of the command adopt: stream-lost, stream-end,
// skip-missed, start-over or publish-again. approve is as for AdoptLostStream.
func Override(ctx context.Context, config Config, log *slog.Logger, name string, approve func(steps []string) (bool, error)) error {
	if overrides[name] == nil && name != publishAgain {
		return fmt.Errorf("nothing was done: adopt has no flag --%s", name)
	}
	if name == "stream-lost" && config.Sink(replication.System{}).Stream.Name == route.AnyStream {
		return &fault.Error{What: "--stream-lost is not needed with OUTBOX_STREAM_MODE=any, since the checkpoint refers to no stream",
			Remedy: "first " + fault.SaveNATSStore + ". If it is really lost, create the stream again, and publish the lost events with " + fault.Replay}
	}
	a := newAdoption(config, log)
	defer a.Close()
	if name == publishAgain {
		return a.PublishAgain(ctx, approve)
	}
	return a.Apply(ctx, overrides[name], approve)
}
