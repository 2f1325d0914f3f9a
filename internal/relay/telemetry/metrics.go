package telemetry

import (
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"outbox-relay/checkpoint/skipped"
	"outbox-relay/internal/event"
	"outbox-relay/sink/window"
)

const Namespace = "outbox_relay"

// Metrics are the counters and gauges of a relay. They belong to the process and outlive its sessions. The gauges for the
// relay's current state are not here: they are computed from relay.Status. Safe for concurrent use.
type Metrics struct {
	// Registry is where these metrics are registered. The relay also registers its status gauges there.
	Registry prometheus.Registerer
	// Totals duplicates some counters as plain numbers, for the relay's status report.
	Totals totals
	// types holds the counters of each aggregate type.
	types *byLabel[typeCounters]
	// tables holds the counters of each table. It is nil if the relay has only one table.
	tables *byLabel[tableCounters]
	// first is the first configured table. Event ids without a table prefix belong to it.
	first event.TableName

	MarkedByOthers prometheus.Counter
	// Ignored counts inserted rows that were not published because their status wasn't pending. Unmatched counts rows that a
	// retry or replay asked for, but that were deleted or changed since. It also counts retry and replay requests that couldn't
	// be read.
	Ignored, Unmatched prometheus.Counter
	// These count the events that were published from the table instead of the slot.
	replayed, backfilled, swept, released, refilled prometheus.Counter
	// followers counts the events that were parked behind an earlier one of their aggregate.
	followers prometheus.Counter
	// recorded counts the events whose result, such as stored or parked, has been written to Postgres. Leftovers counts the
	// rows whose update had to be postponed, because they were locked or Postgres refused it.
	recorded, Leftovers prometheus.Counter
	// SessionsLost counts the sessions that ended with an error.
	SessionsLost                  prometheus.Counter
	publishSeconds, commitSeconds prometheus.Histogram
	// StandbyMatch is 1 while the setting synchronous_standby_names matches the relay's connection, so that Postgres could take
	// the relay for a synchronous standby.
	StandbyMatch prometheus.Gauge
	// TablesDeferred is the number of outbox tables with events stuck in outbox_relay_deferred. The SQL function outbox_emit
	// puts events there while no slot is ready.
	TablesDeferred prometheus.Gauge
	// RowsRefused is the number of rows that still need a status update, because Postgres rejected the relay's latest attempt.
	RowsRefused prometheus.Gauge
	Skipped     map[skipped.Reason]prometheus.Counter
	NotSent     map[NotSent]prometheus.Counter
	sentAgain   map[resendReason]prometheus.Counter
	// TablesUnpublished is the number of tables that match OUTBOX_TABLE but aren't in the publication.
	TablesUnpublished prometheus.Gauge
	// TablesFailing is the number of tables that can't be used, if the relay has several.
	TablesFailing prometheus.Gauge
	Stream        streamMetrics
	Housekeeping  housekeepingMetrics
}

// NotSent is the reason for skipping a row with OUTBOX_FOLLOW=rows. The relay still publishes the row later if it finds it pending and due.
type NotSent string

// These are the values of the label "reason" of rows_not_sent_total.
const (
	// Scheduled means that the row isn't due yet.
	Scheduled NotSent = "scheduled"
	// Done means that the row is marked as published, or that its current version was already sent.
	Done NotSent = "done"
	// Cancelled means that the row's status is neither pending nor published.
	Cancelled NotSent = "cancelled"
	// Gone means that the row was deleted.
	Gone NotSent = "gone"
	// Reused means that an earlier row had the same id, so JetStream could drop this one as a duplicate. The periodic search
	// for pending rows sends it later, with another message id.
	Reused NotSent = "reused"
	// Unreadable means that the row's table can't be read at present.
	Unreadable NotSent = "unreadable"
)

// resendReason says whether a row that is sent again has the same content as in its last message.
type resendReason string

const (
	sameContent    resendReason = "same"
	changedContent resendReason = "changed"
)

// streamMetrics count the occasions on which the stream's content differed from what the relay expected.
type streamMetrics struct {
	// Resyncs counts the interruptions of publishing, by reason.
	Resyncs map[window.Reason]prometheus.Counter
	// foreign is the number of other publishers' messages. Phantoms is the number of published events whose transactions
	// Postgres has lost. Forgotten is the number of times that the stream lost acknowledged messages.
	foreign, Phantoms, Forgotten prometheus.Counter
	// Healed counts the backfills of events that the slot had missed.
	Healed prometheus.Counter
}

// totals count events of all types since the process started. The relay's status report uses them, since Prometheus counters
// can't be read back.
type totals struct {
	Published, Bytes, Parked, Recorded atomic.Uint64
	// Backfill is the number of rows in the last backfill, and BackfillLeft the number still to be published.
	Backfill, BackfillLeft atomic.Int64
}

// NewMetrics registers the relay's metrics.
func NewMetrics(registry prometheus.Registerer) *Metrics {
	m := &Metrics{Registry: registry, types: newByType(registry)}
	m.Stream.Resyncs = newByReason(registry, window.Reasons, "resyncs_total", "Times that publishing was interrupted and resynchronized with the stream.")
	m.Skipped = newByReason(registry, skipped.Reasons, "skipped_total", "Rows and messages that were neither published nor parked.")
	m.NotSent = newByReason(registry, []NotSent{Scheduled, Done, Cancelled, Gone, Reused, Unreadable}, "rows_not_sent_total",
		"Rows that were inserted or found, and not sent then because of their state (OUTBOX_FOLLOW=rows).")
	m.sentAgain = newByReason(registry, []resendReason{sameContent, changedContent}, "rows_sent_again_total",
		"Rows that were sent lately and were pending again, with the same or with changed content (OUTBOX_FOLLOW=rows).")
	gauge := func(name, help string) prometheus.Gauge {
		g := prometheus.NewGauge(prometheus.GaugeOpts{Namespace: Namespace, Name: name, Help: help})
		registry.MustRegister(g)
		return g
	}
	counter := func(name, help string) prometheus.Counter {
		c := prometheus.NewCounter(prometheus.CounterOpts{Namespace: Namespace, Name: name, Help: help})
		registry.MustRegister(c)
		return c
	}
	histogram := func(name, help string) prometheus.Histogram {
		h := prometheus.NewHistogram(prometheus.HistogramOpts{Namespace: Namespace, Name: name, Help: help,
			Buckets: prometheus.ExponentialBuckets(0.0005, 2, 22)})
		registry.MustRegister(h)
		return h
	}
	m.replayed = counter("events_replayed_total", "Events published again by a replay.")
	m.backfilled = counter("events_backfilled_total", "Events published from the table, since the slot did not deliver them.")
	m.swept = counter("events_swept_total", "Events published by the sweep: they fell due, or were pending again (OUTBOX_FOLLOW=rows).")
	m.released = counter("events_released_total", "Followers that were published once no parked event held them any more.")
	m.refilled = counter("events_refilled_total", "Messages that were sent in the place of those that the stream has lost.")
	m.followers = counter("followers_parked_total", "Events that were parked only because an earlier event of their aggregate is.")
	m.Unmatched = counter("requests_unmatched_total", "Requested rows that were deleted or changed since, and requests that can't be read.")
	m.Stream.Healed = counter("heals_total", "Times that events lost with a slot were published from the table.")
	m.MarkedByOthers = counter("rows_marked_by_others_total", "Published rows that somebody else, such as a poller, had marked first.")
	m.Ignored = counter("inserts_ignored_total", "Inserts whose status was not pending.")
	m.recorded = counter("events_recorded_total", "Events whose outcome is durable in Postgres.")
	m.Leftovers = counter("rows_locked_total", "Rows that were locked, or that Postgres refused to change, when their outcome was recorded.")
	m.SessionsLost = counter("sessions_lost_total", "Replication sessions that ended with an error.")
	m.Stream.foreign = counter("foreign_messages_total", "Messages in the stream that are not this relay's.")
	m.Stream.Phantoms = counter("phantom_events_total", "Messages in the stream whose transactions were lost in a failover or restore.")
	m.Stream.Forgotten = counter("broker_forgot_total", "Times that the stream had lost messages which it had acknowledged.")
	m.publishSeconds = histogram("publish_duration_seconds", "From sending an event to its ack.")
	m.commitSeconds = histogram("commit_to_ack_seconds", "From an event's commit, by Postgres's clock, to its ack.")
	m.StandbyMatch = gauge("synchronous_standby_match", "1 while synchronous_standby_names matches the relay.")
	blocked := prometheus.NewGaugeVec(prometheus.GaugeOpts{Namespace: Namespace, Name: "tables_blocked",
		Help: "Tables with events that the relay doesn't publish at present."}, []string{"reason"})
	registry.MustRegister(blocked)
	m.TablesDeferred = blocked.WithLabelValues("deferred")
	m.TablesUnpublished = blocked.WithLabelValues("unpublished")
	m.TablesFailing = blocked.WithLabelValues("failing")
	m.RowsRefused = gauge("rows_refused", "Waiting rows whose outcome Postgres refuses to write, up to 10,000.")
	m.Housekeeping = newHousekeepingMetrics(counter)
	return m
}

// newByReason creates a counter for each reason, so that all are exported from the start, with the value 0.
func newByReason[R ~string](registry prometheus.Registerer, reasons []R, name, help string) map[R]prometheus.Counter {
	vector := prometheus.NewCounterVec(prometheus.CounterOpts{Namespace: Namespace, Name: name, Help: help}, []string{"reason"})
	registry.MustRegister(vector)
	counters := map[R]prometheus.Counter{}
	for _, reason := range reasons {
		counters[reason] = vector.WithLabelValues(string(reason))
	}
	return counters
}

// CountByTable turns on per-table counters, for a relay with several outbox tables. The argument is the first configured table.
func (m *Metrics) CountByTable(first event.TableName) {
	m.tables = newByTable(m.Registry)
	m.first = first
}

// countersOfTable returns the counters of an event's table, or nil if the relay has only one table.
func (m *Metrics) countersOfTable(id []byte) *tableCounters {
	if m.tables == nil {
		return nil
	}
	of := event.TableOf(string(id), m.first)
	return m.tables.of([]byte(of.Schema + "." + of.Table))
}

// CountStored counts an event that the stream has acknowledged. job is empty for an event from the slot.
func (m *Metrics) CountStored(s window.Stored, job Job) {
	c := m.types.of(s.Event.AggregateType)
	m.countFromTable(job, c)
	if table := m.countersOfTable(s.Event.ID); table != nil {
		table.published.Inc()
	}
	size := s.Event.Size()
	c.published.Inc()
	c.bytes.Add(float64(size))
	m.Totals.Published.Add(1)
	m.Totals.Bytes.Add(uint64(size))
	m.publishSeconds.Observe(s.Answered.Sub(s.Sent).Seconds())
	// The commit time is unknown for an event that was read from the table instead of the slot.
	if s.Event.Commit.IsZero() {
		return
	}
	m.commitSeconds.Observe(s.Answered.Sub(s.Event.Commit).Seconds())
}

// Latencies reads the histogram of the times from commit to ack.
func (m *Metrics) Latencies() *dto.Histogram {
	var read dto.Metric
	// Ignore the error: Write fails only if a label isn't valid UTF-8, and this histogram has no labels.
	_ = m.commitSeconds.Write(&read)
	return read.GetHistogram()
}

// CountAlreadyStored counts an event that was found in the stream and not sent again.
func (m *Metrics) CountAlreadyStored(aggregateType []byte, job Job) {
	c := m.types.of(aggregateType)
	c.alreadyStored.Inc()
	m.countFromTable(job, c)
}

// CountParked counts an event that can't be published.
func (m *Metrics) CountParked(e *event.Event) {
	if table := m.countersOfTable(e.ID); table != nil {
		table.parked.Inc()
	}
	m.types.of(e.AggregateType).parked.Inc()
	m.Totals.Parked.Add(1)
}

// CountRecorded counts events whose result has been written to Postgres.
func (m *Metrics) CountRecorded(events int) {
	m.recorded.Add(float64(events))
	m.Totals.Recorded.Add(uint64(events))
}

// Job names the work that publishes rows from the table.
type Job string

// Package pipeline describes these jobs.
const (
	Backfill Job = "backfill"
	Sweep    Job = "sweep"
	Retry    Job = "retry"
	Release  Job = "release"
	Replay   Job = "replay"
	Refill   Job = "refill"
)

// countFromTable counts a stored event under its job. An event from the slot has no job, and isn't counted here.
func (m *Metrics) countFromTable(job Job, c *typeCounters) {
	switch job {
	case Backfill:
		m.backfilled.Inc()
	case Sweep:
		m.swept.Inc()
	case Retry:
		c.retried.Inc()
	case Release:
		m.released.Inc()
	case Replay:
		m.replayed.Inc()
	case Refill:
		m.refilled.Inc()
	}
}

// Indicator converts a boolean to a gauge's value: 1 or 0.
func Indicator(holds bool) float64 {
	if holds {
		return 1
	}
	return 0
}

// housekeepingMetrics count removed rows, dropped partitions and automatic retries.
type housekeepingMetrics struct {
	Removed, Dropped, Retried prometheus.Counter
}

func newHousekeepingMetrics(counter func(name, help string) prometheus.Counter) housekeepingMetrics {
	return housekeepingMetrics{
		Removed: counter("rows_removed_total", "Published rows that OUTBOX_RETENTION has removed."),
		Dropped: counter("partitions_dropped_total", "Partitions that OUTBOX_RETENTION has dropped with all their rows."),
		Retried: counter("automatic_retries_total", "Parked events that OUTBOX_RETRY_ATTEMPTS has set back to pending."),
	}
}
