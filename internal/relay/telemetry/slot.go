package telemetry

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/replication"
)

const (
	SlotInterval    = 10 * time.Second // between two readings of the slot
	readingValidity = time.Minute      // then a reading is too old to be exported
)

// SlotStats reads the state of the slot now and then, and exports it as metrics. Refresh is for one goroutine at
// a time: the one that has the SQL connection. Describe and Collect may run in any goroutine.
type SlotStats struct {
	clock lagClock                    // dates WAL, for the lag in seconds
	last  atomic.Pointer[slotReading] // nil: there was no reading yet
}

// slotReading is the result of one Refresh.
type slotReading struct {
	at      time.Time         // by the relay's clock
	slot    *replication.Slot // nil: it doesn't exist
	written time.Time         // when the checkpoint was last written; zero: there is none, or it is locked
	lag     time.Duration     // age of the oldest WAL that isn't done; -1: not known, as on a standby
}

// Refresh reads the slot and the age of the checkpoint, at most every SlotInterval. done returns the LSN up to
// which everything is read and recorded; nil: another relay does that, and the lag isn't known here.
func (s *SlotStats) Refresh(ctx context.Context, table outbox.Table, conn *pgx.Conn, done func() pglogrepl.LSN) error {
	now := time.Now()
	if last := s.last.Load(); last != nil && now.Sub(last.at) < SlotInterval && (last.lag >= 0 || done == nil) {
		return nil
	}
	slot, err := replication.FindSlot(ctx, conn, table.Slot)
	if err != nil {
		return err
	}
	l := &slotReading{at: now, slot: slot, lag: -1}
	age, err := checkpoint.NewStore(conn, table).Age(ctx)
	switch {
	case postgres.IsLockConflict(err): // the slot's figures don't need the checkpoint
	case err != nil:
		return err
	case age >= 0:
		l.written = now.Add(-age)
	}
	s.noteWALEnd(l)
	if done != nil && slot != nil {
		l.lag = s.clock.age(now, done())
	}
	s.last.Store(l)
	return nil
}

// WALAge notes that WAL ends at end now, and returns the age of the oldest WAL after done; 0: there is none. Like
// Refresh, it is for the goroutine that has the SQL connection.
func (s *SlotStats) WALAge(end, done pglogrepl.LSN) time.Duration {
	now := time.Now()
	s.clock.note(now, end)
	return s.clock.age(now, done)
}

// noteWALEnd notes where WAL ends now. The first time it also notes where the slot was when the checkpoint was
// last written: all WAL after that is younger.
func (s *SlotStats) noteWALEnd(l *slotReading) {
	if l.slot == nil {
		return
	}
	if len(s.clock.notes) == 0 && !l.written.IsZero() {
		s.clock.note(l.written, l.slot.Confirmed)
	}
	s.clock.note(l.at, l.slot.End)
}

var (
	slotLagBytes   = Describe("slot_lag_bytes", "WAL that any table has written since the slot's confirmed LSN.")
	slotLagSeconds = Describe("slot_lag_seconds", "Age of the oldest WAL that is not read, or whose outcomes are not recorded, accurate to about 10 seconds; 0: there is none.")
	slotRetained   = Describe("slot_retained_bytes", "WAL that Postgres keeps for the slot.")
	slotSafe       = Describe("slot_safe_wal_bytes", "WAL that can be written before the slot is in danger of being lost (safe_wal_size); absent without a limit.")
	slotStatus     = Describe("slot_wal_status", "1 for the wal_status that Postgres gives the slot.", "status")
	checkpointTime = Describe("checkpoint_timestamp_seconds", "When the checkpoint was last written, since 1970; an idle relay writes none.")
)

// Describe describes a metric of the relay.
func Describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(prometheus.BuildFQName(Namespace, "", name), help, labels, nil)
}

// Describe implements prometheus.Collector.
func (s *SlotStats) Describe(to chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{slotLagBytes, slotLagSeconds, slotRetained, slotSafe, slotStatus, checkpointTime} {
		to <- desc
	}
}

// Collect implements prometheus.Collector.
func (s *SlotStats) Collect(to chan<- prometheus.Metric) {
	l := s.last.Load()
	if l == nil || time.Since(l.at) > readingValidity {
		return
	}
	gauge := func(desc *prometheus.Desc, value float64, labels ...string) {
		to <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
	}
	if !l.written.IsZero() {
		gauge(checkpointTime, float64(l.written.UnixMilli())/1000)
	}
	if l.lag >= 0 {
		gauge(slotLagSeconds, l.lag.Seconds())
	}
	slot := l.slot
	if slot == nil {
		return
	}
	gauge(slotLagBytes, float64(slot.Lag()))
	gauge(slotRetained, float64(slot.Held()))
	if slot.SafeWALSize != nil {
		gauge(slotSafe, float64(*slot.SafeWALSize))
	}
	for _, status := range []string{"reserved", "extended", "unreserved", "lost"} {
		gauge(slotStatus, Indicator(slot.WALStatus == status), status)
	}
}

// Slot returns the slot as Postgres had it up to a minute ago; nil if that isn't known. Safe for concurrent use.
func (s *SlotStats) Slot() *replication.Slot {
	if l := s.last.Load(); l != nil && time.Since(l.at) < readingValidity {
		return l.slot
	}
	return nil
}
