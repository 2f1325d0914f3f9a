package relay

import (
	"math"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/skipped"
	"outbox-relay/outbox/event"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/window"
)

const namespace = "outbox_relay"

// Metrics count what a relay does. They belong to the process and outlive its sessions. What the relay is
// doing at present is exported from its Status: see statusMetrics. Safe for concurrent use.
type Metrics struct {
	registry prometheus.Registerer   // where the metrics of a Relay are registered, too: see observe
	totals   totals                  // the same events as the counters, readable for Status
	types    *byLabel[typeCounters]  // counters for each aggregate type
	tables   *byLabel[tableCounters] // counters for each table; nil: the relay has only one
	first    event.TableName         // the first of several tables

	markedByOthers                prometheus.Counter
	ignored, unmatched            prometheus.Counter // inserts that are no events; requested rows that were left out
	replayed, backfilled          prometheus.Counter // events published from the table
	recorded, leftovers           prometheus.Counter // outcomes that are durable; those that could not be written to their row yet
	sessions                      prometheus.Counter // that ended by an error
	publishSeconds, commitSeconds prometheus.Histogram
	standbyMatch                  prometheus.Gauge // 1 while synchronous_standby_names matches the relay
	deferredBlocked               prometheus.Gauge // tables whose deferred events can't be emitted
	rowsRefused                   prometheus.Gauge // as of the last pass over the leftovers
	skipped                       map[skipped.Reason]prometheus.Counter
	tablesUnpublished             prometheus.Gauge // those that match OUTBOX_TABLE and aren't in the publication
	tablesFailing                 prometheus.Gauge // those of several tables that can't be used
	stream                        streamMetrics
	housekeeping                  housekeepingMetrics
}

// streamMetrics count what is wrong between slot and stream.
type streamMetrics struct {
	resyncs map[window.Reason]prometheus.Counter // for each reason
	// Messages of other publishers, events whose transactions were lost, and times that the stream had lost
	// what it had acknowledged.
	foreign, phantoms, forgotten prometheus.Counter
	healed                       prometheus.Counter // times that lost events were published from the table
}

// totals count events of all types since the process started. Prometheus counters can't be read back, so
// Status has its own.
type totals struct {
	published, bytes, parked, recorded atomic.Uint64
	backfill, backfillLeft             atomic.Int64 // rows of the last backfill
}

// NewMetrics registers the relay's metrics.
func NewMetrics(registry prometheus.Registerer) *Metrics {
	m := &Metrics{registry: registry, types: newByType(registry)}
	m.stream.resyncs = newByReason(registry, window.Reasons, "resyncs_total", "Times that publishing was interrupted and resynchronized with the stream.")
	m.skipped = newByReason(registry, skipped.Reasons, "skipped_total", "Rows and messages that were neither published nor parked.")
	gauge := func(name, help string) prometheus.Gauge {
		g := prometheus.NewGauge(prometheus.GaugeOpts{Namespace: namespace, Name: name, Help: help})
		registry.MustRegister(g)
		return g
	}
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Namespace: namespace, Name: name, Help: help})
		registry.MustRegister(c)
		return c
	}
	histogram := func(name, help string) prometheus.Histogram {
		h := prometheus.NewHistogram(prometheus.HistogramOpts{Namespace: namespace, Name: name, Help: help,
			Buckets: prometheus.ExponentialBuckets(0.0005, 2, 16)})
		registry.MustRegister(h)
		return h
	}
	m.replayed = counter("events_replayed_total", "Events published again by a replay.")
	m.backfilled = counter("events_backfilled_total", "Events published from the table, since the slot did not deliver them.")
	m.unmatched = counter("requests_unmatched_total", "Requested rows that were deleted or changed since, and requests that can't be read.")
	m.stream.healed = counter("heals_total", "Times that events lost with a slot were published from the table.")
	m.markedByOthers = counter("rows_marked_by_others_total", "Published rows that somebody else, such as a poller, had marked first.")
	m.ignored = counter("inserts_ignored_total", "Inserts whose status was not pending.")
	m.recorded = counter("events_recorded_total", "Events whose outcome is durable in Postgres.")
	m.leftovers = counter("rows_locked_total", "Rows that were locked, or that Postgres refused to change, when their outcome was recorded.")
	m.sessions = counter("sessions_lost_total", "Replication sessions that ended with an error.")
	m.stream.foreign = counter("foreign_messages_total", "Messages in the stream that are not this relay's.")
	m.stream.phantoms = counter("phantom_events_total", "Messages in the stream whose transactions were lost in a failover or restore.")
	m.stream.forgotten = counter("broker_forgot_total", "Times that the stream had lost messages which it had acknowledged.")
	m.publishSeconds = histogram("publish_duration_seconds", "From sending an event to its ack.")
	m.commitSeconds = histogram("commit_to_ack_seconds", "From an event's commit, by Postgres's clock, to its ack.")
	m.standbyMatch = gauge("synchronous_standby_match", "1 while synchronous_standby_names matches the relay.")
	blocked := prometheus.NewGaugeVec(prometheus.GaugeOpts{Namespace: namespace, Name: "tables_blocked",
		Help: "Tables with events that the relay doesn't publish at present."}, []string{"reason"})
	registry.MustRegister(blocked)
	m.deferredBlocked = blocked.WithLabelValues("deferred")
	m.tablesUnpublished = blocked.WithLabelValues("unpublished")
	m.tablesFailing = blocked.WithLabelValues("failing")
	m.rowsRefused = gauge("rows_refused", "Waiting rows whose outcome Postgres refuses to write, up to 10,000.")
	m.housekeeping = newHousekeepingMetrics(counter)
	return m
}

// newByReason returns a counter for each reason: one that never was counts 0.
func newByReason[R ~string](registry prometheus.Registerer, reasons []R, name, help string) map[R]prometheus.Counter {
	vector := prometheus.NewCounterVec(prometheus.CounterOpts{Namespace: namespace, Name: name, Help: help}, []string{"reason"})
	registry.MustRegister(vector)
	counters := map[R]prometheus.Counter{}
	for _, reason := range reasons {
		counters[reason] = vector.WithLabelValues(string(reason))
	}
	return counters
}

// countTables adds counters for each table of a relay that has several.
func (m *Metrics) countTables(first event.TableName) {
	m.tables, m.first = newByTable(m.registry), first
}

// table returns the counters of an event's table; nil: the relay has only one.
func (m *Metrics) table(id []byte) *tableCounters {
	if m.tables == nil {
		return nil
	}
	of := event.TableOf(string(id), m.first)
	return m.tables.of([]byte(of.Schema + "." + of.Table))
}

// stored counts an event that the stream has acknowledged.
func (m *Metrics) stored(s window.Stored, c *typeCounters) {
	if table := m.table(s.Event.ID); table != nil {
		table.published.Inc()
	}
	size := s.Event.Size()
	c.published.Inc()
	c.bytes.Add(float64(size))
	m.totals.published.Add(1)
	m.totals.bytes.Add(uint64(size))
	m.publishSeconds.Observe(s.Answered.Sub(s.Sent).Seconds())
	if s.Event.Commit.IsZero() { // it did not come out of the slot
		return
	}
	m.commitSeconds.Observe(s.Answered.Sub(s.Event.Commit).Seconds())
}

// latencies reads the histogram of the times from commit to ack. The last limit is infinite.
func (m *Metrics) latencies() (all []Latency, sumSeconds float64) {
	var read dto.Metric
	_ = m.commitSeconds.Write(&read) // it fails only for labels that are not UTF-8
	for _, b := range read.GetHistogram().GetBucket() {
		all = append(all, Latency{b.GetUpperBound(), b.GetCumulativeCount()})
	}
	return append(all, Latency{math.Inf(1), read.GetHistogram().GetSampleCount()}), read.GetHistogram().GetSampleSum()
}

// parked counts an event that can't be published.
func (m *Metrics) parked(e *event.Event) {
	if table := m.table(e.ID); table != nil {
		table.parked.Inc()
	}
	m.types.of(e.AggregateType).parked.Inc()
	m.totals.parked.Add(1)
}

// recordedOutcomes counts events whose outcome is durable.
func (m *Metrics) recordedOutcomes(events int) {
	m.recorded.Add(float64(events))
	m.totals.recorded.Add(uint64(events))
}

// fromTable counts an event that is in the stream and was published from the table, by why it was. An event
// of the slot has no source, and isn't counted here.
func (m *Metrics) fromTable(source record.Source, c *typeCounters) {
	switch source {
	case record.Backfill:
		m.backfilled.Inc()
	case record.Retry:
		c.retried.Inc()
	case record.Replay:
		m.replayed.Inc()
	}
}

// statusMetrics exports the Status of a relay, read once for all of it.
type statusMetrics struct{ status func() Status }

// gauges are the metrics of a Status that have no labels.
var gauges = []struct {
	desc  *prometheus.Desc
	value func(*Status) float64
}{
	{describe("inflight_events", "Events sent and not acknowledged."), func(s *Status) float64 { return float64(s.InFlight.Events) }},
	{describe("inflight_events_limit", "Maximum number of unacknowledged events (OUTBOX_MAX_INFLIGHT)."), func(s *Status) float64 { return float64(s.InFlight.EventsLimit) }},
	{describe("inflight_bytes", "Bytes of unacknowledged events."), func(s *Status) float64 { return float64(s.InFlight.Bytes) }},
	{describe("inflight_bytes_limit", "Maximum bytes of unacknowledged events (OUTBOX_MAX_INFLIGHT_BYTES)."), func(s *Status) float64 { return float64(s.InFlight.BytesLimit) }},
	{describe("unrecorded_events", "Events read whose outcome is not recorded."), func(s *Status) float64 { return float64(s.Unrecorded) }},
	{describe("rows_waiting", "Rows whose outcome waits because they are locked, or Postgres refuses to change them."), func(s *Status) float64 { return float64(s.RowsWaiting) }},
	{describe("received_lsn_bytes", "LSN up to which WAL was received, in bytes."), func(s *Status) float64 { return float64(s.WAL.Received) }},
	{describe("confirmed_lsn_bytes", "LSN that was confirmed to the slot, in bytes."), func(s *Status) float64 { return float64(s.WAL.Confirmed) }},
	{describe("backfill_rows", "Rows that the last backfill had to publish when it began or resumed."), func(s *Status) float64 { return float64(s.Backfill.Rows) }},
	{describe("backfill_rows_left", "Rows that the last backfill has still to publish."), func(s *Status) float64 { return float64(s.Backfill.Left) }},
	{describe("stalled", "1 while the pipeline is stalled."), func(s *Status) float64 { return indicator(s.Stalled != "") }},
	{describe("record_seconds", "How long the recorder has been waiting for Postgres or for housekeeping; 0: it is not waiting."), func(s *Status) float64 { return s.Recording.Seconds() }},
}

var (
	stateMetric   = describe("state", "1 for the state that the relay is in.", "state")
	troubleMetric = describe("trouble", "1 for the relay's present problem; all are 0 if none is known.", "reason")
)

// Describe implements prometheus.Collector.
func (m statusMetrics) Describe(to chan<- *prometheus.Desc) {
	to <- stateMetric
	to <- troubleMetric
	for _, g := range gauges {
		to <- g.desc
	}
}

// Collect implements prometheus.Collector.
func (m statusMetrics) Collect(to chan<- prometheus.Metric) {
	s := m.status()
	for _, g := range gauges {
		to <- prometheus.MustNewConstMetric(g.desc, prometheus.GaugeValue, g.value(&s))
	}
	for _, state := range []State{Starting, Standby, Backfilling, Streaming, Stopping, Halted} {
		to <- prometheus.MustNewConstMetric(stateMetric, prometheus.GaugeValue, indicator(s.State == state), string(state))
	}
	for _, reason := range Reasons {
		to <- prometheus.MustNewConstMetric(troubleMetric, prometheus.GaugeValue, indicator(s.Trouble.Reason == reason), string(reason))
	}
}

// observe exports the outbox, the Status, the reconnects and the slot's state of a relay.
func (m *Metrics) observe(r *Relay) {
	table := r.config.Table
	m.registry.MustRegister(statusMetrics{r.Status}, &r.vitals,
		prometheus.NewGaugeFunc(prometheus.GaugeOpts{
			Namespace: namespace, Name: "outbox_info", Help: "Always 1; the labels name the outbox that the relay publishes.",
			ConstLabels: prometheus.Labels{"table": table.Schema + "." + table.Name, "slot": table.Slot, "after_publish": string(table.Mode),
				"stream": r.config.Sink(replication.System{}).Stream.Name},
		}, func() float64 { return 1 }),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Namespace: namespace, Name: "nats_reconnects_total", Help: "Times that the connection to NATS was lost and regained.",
		}, r.clientCounter((*sink.Client).Reconnects)),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Namespace: namespace, Name: "events_inferred_total", Help: "Events that count as stored because as many messages are gone from the stream.",
		}, r.clientCounter((*sink.Client).Counted)),
		prometheus.NewCounterFunc(prometheus.CounterOpts{
			Namespace: namespace, Name: "events_unreadable_total", Help: "Events published with a header that some clients can't read.",
		}, r.clientCounter((*sink.Client).Unreadable)))
}

// indicator is 1 for true.
func indicator(holds bool) float64 {
	if holds {
		return 1
	}
	return 0
}
