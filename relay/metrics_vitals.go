package relay

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/checkpoint"
	"outbox-relay/outbox"
	"outbox-relay/replication"
)

const (
	lookEvery = 10 * time.Second // between two looks at the slot
	lookValid = time.Minute      // then a look is too old to be exported
)

// vitals reads the state of the slot now and then, and exports it as metrics. look is for one goroutine at
// a time: the one that has the SQL connection. Describe and Collect may run in any goroutine.
type vitals struct {
	clock lagClock             // dates WAL, for the lag in seconds
	last  atomic.Pointer[look] // nil: there was no look yet
}

// look is the result of one look.
type look struct {
	at      time.Time         // by the relay's clock
	slot    *replication.Slot // nil: it doesn't exist
	written time.Time         // when the checkpoint was last written; zero: there is none
	lag     time.Duration     // age of the oldest WAL that isn't done; -1: not known, as on a standby
}

// look reads the slot and the age of the checkpoint, at most every lookEvery. done returns the LSN up to
// which everything is read and recorded; nil: another relay does that, and the lag isn't known here.
func (v *vitals) look(ctx context.Context, table outbox.Table, conn *pgx.Conn, done func() pglogrepl.LSN) error {
	now := time.Now()
	if last := v.last.Load(); last != nil && now.Sub(last.at) < lookEvery && (last.lag >= 0 || done == nil) {
		return nil
	}
	slot, err := replication.FindSlot(ctx, conn, table.Slot)
	if err != nil {
		return err
	}
	l := &look{at: now, slot: slot, lag: -1}
	age, err := checkpoint.NewStore(conn, table).Age(ctx)
	if err != nil {
		return err
	}
	if age >= 0 {
		l.written = now.Add(-age)
	}
	v.date(l)
	if done != nil && slot != nil {
		l.lag = v.clock.age(now, done())
	}
	v.last.Store(l)
	return nil
}

// age notes that WAL ends at end now, and returns the age of the oldest WAL behind done; 0: there is none. Like
// look, it is for the goroutine that has the SQL connection.
func (v *vitals) age(end, done pglogrepl.LSN) time.Duration {
	now := time.Now()
	v.clock.note(now, end)
	return v.clock.age(now, done)
}

// date notes where WAL ends now. The first time it also notes where the slot was when the checkpoint was
// last written: all WAL behind that is younger.
func (v *vitals) date(l *look) {
	if l.slot == nil {
		return
	}
	if len(v.clock.notes) == 0 && !l.written.IsZero() {
		v.clock.note(l.written, l.slot.Confirmed)
	}
	v.clock.note(l.at, l.slot.End)
}

var (
	slotLagBytes   = describe("slot_lag_bytes", "WAL that any table has written since the slot's confirmed LSN.")
	slotLagSeconds = describe("slot_lag_seconds", "Age of the oldest WAL that is not read, or whose outcomes are not recorded, accurate to about 10 seconds; 0: there is none.")
	slotRetained   = describe("slot_retained_bytes", "WAL that Postgres keeps for the slot.")
	slotSafe       = describe("slot_safe_wal_bytes", "WAL that can be written before the slot is in danger of being lost (safe_wal_size); absent without a limit.")
	slotStatus     = describe("slot_wal_status", "1 for the wal_status that Postgres gives the slot.", "status")
	checkpointTime = describe("checkpoint_timestamp_seconds", "When the checkpoint was last written, since 1970; an idle relay writes none.")
)

// describe describes a metric of the relay.
func describe(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(prometheus.BuildFQName(namespace, "", name), help, labels, nil)
}

// Describe implements prometheus.Collector.
func (v *vitals) Describe(to chan<- *prometheus.Desc) {
	for _, desc := range []*prometheus.Desc{slotLagBytes, slotLagSeconds, slotRetained, slotSafe, slotStatus, checkpointTime} {
		to <- desc
	}
}

// Collect implements prometheus.Collector.
func (v *vitals) Collect(to chan<- prometheus.Metric) {
	l := v.last.Load()
	if l == nil || time.Since(l.at) > lookValid {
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
		gauge(slotStatus, indicator(slot.WALStatus == status), status)
	}
}
