package relay

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/telemetry"
)

var identityInfo = telemetry.Describe("identity_info", "Always 1; relays with the same labels can take over from each other. Absent until Postgres was reached.",
	"slot", "stream", "outbox", "server")

// identityMetric lets alerts tell which relays serve the same outbox. Names don't show that, since most outboxes have the default
// ones. It keeps its labels while Postgres is down. Safe for concurrent use.
type identityMetric struct {
	metric atomic.Pointer[prometheus.Metric]
}

// refresh asks Postgres who it is. If that fails, the metric stays as it is: a service may deny these functions.
//
// The label "outbox" survives a restart and a failover, but a physical copy of the cluster has it, too. The label "server" tells
// such copies apart by the time of their start.
func (m *identityMetric) refresh(ctx context.Context, conn *pgx.Conn, table outbox.Table, stream string) {
	var cluster, database, started string
	err := conn.QueryRow(ctx, `select system_identifier::text, pg_catalog.current_database()::text,
		extract(epoch from pg_catalog.pg_postmaster_start_time())::text from pg_catalog.pg_control_system()`).Scan(&cluster, &database, &started)
	if err != nil {
		return
	}
	m.metric.Store(new(prometheus.MustNewConstMetric(identityInfo, prometheus.GaugeValue, 1,
		table.Slot, stream, digestLabel(cluster, database, table.Slot, table.String()), digestLabel(cluster, started))))
}

func digestLabel(parts ...string) string {
	sum := sha256.Sum256([]byte(strings.Join(parts, "\x00")))
	return hex.EncodeToString(sum[:8])
}

// Describe implements prometheus.Collector.
func (m *identityMetric) Describe(to chan<- *prometheus.Desc) { to <- identityInfo }

// Collect implements prometheus.Collector.
func (m *identityMetric) Collect(to chan<- prometheus.Metric) {
	if metric := m.metric.Load(); metric != nil {
		to <- *metric
	}
}
