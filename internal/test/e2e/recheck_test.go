package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/workload"
)

// Rows of two partitions change after the statement that marks them has taken its snapshot. Postgres then checks its condition
// again for each, and must survive that: see mapping.Table.HasVersionIn.
func TestRowsOfTwoPartitionsChangeDuringTheirMark(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	cluster := testenv.SeasonedPostgres(t, nil)
	b := setupOn(t, cluster, testenv.NATSOptions{})
	b.env = b.with("FOLLOW=rows")
	b.exec(workload.Schema)
	b.exec(workload.PartitionOutbox)
	b.exec(`create table second_partition partition of events for values in ('second_partition')`)
	b.migrate()
	b.grant()
	r := b.streaming()
	b.runToEnd(0, "wait")

	release := b.holdRecording()
	b.exec(`insert into events (aggregate_type, event_type, payload, partition_name)
		values ('order', 'created', '1', 'first_partition'), ('order', 'created', '1', 'second_partition')`)
	b.awaitMessages(r, 2)
	guest{bundle: b}.awaitRows(1, `pg_stat_activity where wait_event_type = 'Lock' and query like '%sent_listed%'`)
	b.exec(`update events set payload = '2'`)
	release()

	b.awaitMessages(r, 4)
	if crash := cluster.FindSegfault(); crash != "" {
		t.Fatal(crash)
	}
	b.runToEnd(0, "wait")
}
