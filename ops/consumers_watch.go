package ops

import (
	"context"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/internal/base/wait"
)

// Pauses between two lists of the consumers.
const (
	consumersPause = 5 * time.Second
	deniedPause    = time.Hour // the NATS server logs each denial
)

// consumerWatch keeps the list of consumers for the page and the metrics. A reader gets the last list at once, and
// causes the next one: nobody waits for NATS, and NATS is asked only while somebody looks. Safe for concurrent use.
type consumerWatch struct {
	admin  Admin
	wanted chan struct{}
	latest atomic.Pointer[ConsumersStatus] // nil before the first list
}

func newConsumerWatch(admin Admin) *consumerWatch {
	return &consumerWatch{admin: admin, wanted: make(chan struct{}, 1)}
}

// run lists the consumers until ctx ends. It doesn't compete for a connection with a relay that has none.
func (w *consumerWatch) run(ctx context.Context, isConnected func() bool) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-w.wanted:
		}
		if !isConnected() {
			w.latest.Store(&ConsumersStatus{Error: new("the relay is not connected to NATS")})
			continue
		}
		list, pause := w.admin.readConsumers(ctx, false), consumersPause
		if list.denied {
			*list.Error += "; the relay tries again within an hour, or at its next start"
			pause = deniedPause
		}
		w.latest.Store(&list)
		_ = wait.For(ctx, pause) // the loop ends with ctx
	}
}

func (w *consumerWatch) get() *ConsumersStatus {
	select {
	case w.wanted <- struct{}{}:
	default:
	}
	return w.latest.Load()
}

func (s *Server) listConsumers(http.ResponseWriter, *http.Request) (any, error) {
	return s.consumers.get(), nil
}

func describeConsumerMetric(name, help string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, []string{"stream", "consumer"}, nil)
}

var (
	consumerPending        = describeConsumerMetric("outbox_relay_consumer_pending_messages", "Messages that were not delivered to the consumer yet.")
	consumerUnacknowledged = describeConsumerMetric("outbox_relay_consumer_unacknowledged_messages", "Messages that wait for the consumer's ack.")
	consumerRedelivered    = describeConsumerMetric("outbox_relay_consumer_redelivered_messages", "Unacknowledged messages that were delivered more than once.")
	consumerAckFloor       = describeConsumerMetric("outbox_relay_consumer_ack_floor_sequence", "Sequence of the stream up to which the consumer needs no more acks.")
	consumerActivity       = describeConsumerMetric("outbox_relay_consumer_last_activity_timestamp_seconds", "Unix time of the consumer's last delivery or ack.")
)

// Describe implements prometheus.Collector.
func (w *consumerWatch) Describe(descriptions chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{consumerPending, consumerUnacknowledged, consumerRedelivered, consumerAckFloor, consumerActivity} {
		descriptions <- d
	}
}

// Collect implements prometheus.Collector.
func (w *consumerWatch) Collect(metrics chan<- prometheus.Metric) {
	list := w.get()
	if list == nil {
		return
	}
	for _, c := range list.Durable {
		if c.Missing {
			continue
		}
		set := func(d *prometheus.Desc, value float64) {
			if m, err := prometheus.NewConstMetric(d, prometheus.GaugeValue, value, w.admin.Sink.Stream.Name, c.Name); err == nil { // a name may not be UTF-8
				metrics <- m
			}
		}
		set(consumerPending, float64(c.Pending))
		set(consumerUnacknowledged, float64(c.Unacknowledged))
		set(consumerRedelivered, float64(c.Redelivered))
		set(consumerAckFloor, float64(c.AckFloor))
		if c.LastActivity != nil {
			set(consumerActivity, float64(c.LastActivity.Unix()))
		}
	}
}
