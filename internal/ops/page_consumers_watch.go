package ops

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/internal/relay"
	"outbox-relay/sink/streamview"
)

// Pauses between two lists of the consumers.
const (
	consumersPause = 5 * time.Second
	deniedPause    = time.Hour // the NATS server logs each denial
)

// consumerWatch keeps the list of consumers for the page and the metrics. Neither waits for NATS.
type consumerWatch struct {
	list *cache[*ConsumersStatus]
}

func newConsumerWatch(admin Admin, r *relay.Relay) *consumerWatch {
	lags := &streamview.LagMeter{} // the cache runs one read at a time
	read := func(ctx context.Context) (*ConsumersStatus, time.Duration) {
		if !r.Status().NATS { // don't compete with the relay for a connection
			return &ConsumersStatus{Error: new("the relay is not connected to NATS")}, 0
		}
		consumers, err := admin.listConsumers(ctx, lags)
		list := newConsumersStatus(consumers, err, admin.usesAnyStream())
		if errors.Is(err, streamview.ErrDenied) {
			*list.Error += "; the relay tries again within an hour, or at its next start"
			return list, deniedPause
		}
		return list, consumersPause
	}
	return &consumerWatch{list: newCache(read)}
}

func (s *Server) listConsumers(http.ResponseWriter, *http.Request) (any, error) {
	return s.consumers.list.peek(), nil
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
	consumerLag            = describeConsumerMetric("outbox_relay_consumer_lag_seconds", "Age of the consumer's oldest unhandled message.")
	consumerDeadLetters    = describeConsumerMetric("outbox_relay_consumer_dead_letters", "Failed events that the consumer's inbox has saved as dead letters.")
	consumerFollowers      = describeConsumerMetric("outbox_relay_consumer_followers", "Events that wait behind the consumer's dead letters.")
)

// Describe implements prometheus.Collector.
func (w *consumerWatch) Describe(descriptions chan<- *prometheus.Desc) {
	for _, d := range []*prometheus.Desc{consumerPending, consumerUnacknowledged, consumerRedelivered, consumerAckFloor, consumerActivity,
		consumerLag, consumerDeadLetters, consumerFollowers} {
		descriptions <- d
	}
}

// Collect implements prometheus.Collector.
func (w *consumerWatch) Collect(metrics chan<- prometheus.Metric) {
	list := w.list.peek()
	if list == nil {
		return
	}
	for _, c := range list.Durable {
		if c.Missing {
			continue
		}
		set := func(d *prometheus.Desc, value float64) {
			if m, err := prometheus.NewConstMetric(d, prometheus.GaugeValue, value, c.Stream, c.Name); err == nil { // a name may not be UTF-8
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
		if c.LagSeconds != nil {
			set(consumerLag, *c.LagSeconds)
		}
		letters := cmp.Or(c.DeadLetters, &streamview.DeadLetters{})
		set(consumerDeadLetters, float64(letters.Count))
		set(consumerFollowers, float64(letters.Followers))
	}
}
