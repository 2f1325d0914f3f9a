package inbox

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// openDurable creates or updates the durable consumer. An existing one keeps its starting point, since an operator may have chosen it.
func (c *Consumer) openDurable(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
	config := jetstream.ConsumerConfig{Durable: cmp.Or(c.Durable, c.Name), FilterSubject: c.Subject}
	existing, err := js.Consumer(ctx, c.Stream, config.Durable)
	switch {
	case err == nil:
		config = existing.CachedInfo().Config
	case !errors.Is(err, jetstream.ErrConsumerNotFound):
		return nil, err
	case !c.From.IsZero():
		config.DeliverPolicy = jetstream.DeliverByStartTimePolicy
		config.OptStartTime = &c.From
	}
	if config.FilterSubject != c.Subject && !slices.Contains(config.FilterSubjects, c.Subject) {
		c.logger().Warn("replacing the durable consumer's filter: it keeps its position, and skips the events that don't match",
			"old", cmp.Or(config.FilterSubject, strings.Join(config.FilterSubjects, ",")), "new", c.Subject,
			"handled_up_to", existing.CachedInfo().AckFloor.Stream)
		config.FilterSubject = c.Subject
		config.FilterSubjects = nil
	}
	config.AckPolicy = jetstream.AckExplicitPolicy
	config.AckWait = c.timeout() + time.Second
	config.BackOff = nil // it would replace AckWait
	// The next batch arrives during this one. Without batches, the limit is 1, which the example inbox of 1.1.0 relies on.
	config.MaxAckPending = max(2*c.Batch-1, 1)
	config.MaxDeliver = -1 // with a limit, an outage would lose events
	return js.CreateOrUpdateConsumer(ctx, c.Stream, config)
}

// readDurable returns the state of the durable consumer. During an outage, it logs that, and returns neither a state nor an error.
// An error is a fault that needs a restart. Without this check, such a fault can look like an idle stream.
func (p *process) readDurable(ctx context.Context) (*jetstream.ConsumerInfo, error) {
	infoCtx, cancel := context.WithTimeout(ctx, checkInterval)
	defer cancel()
	info, err := p.durable.Info(infoCtx)
	switch {
	case ctx.Err() != nil:
		return nil, nil
	case p.nc.IsClosed(): // for example, after NATS has refused the credentials
		return nil, cmp.Or(p.nc.LastError(), nats.ErrConnectionClosed)
	case errors.Is(err, jetstream.ErrConsumerNotFound), errors.Is(err, jetstream.ErrStreamNotFound):
		return nil, err
	case err != nil:
		p.log.Warn("waiting for NATS", "error", err)
		return nil, nil
	case info.Config.MaxAckPending < 1 || info.Config.MaxDeliver > 0:
		return nil, errors.New("its max_ack_pending or max_deliver was changed: restart this service, which resets them")
	}
	return info, nil
}
