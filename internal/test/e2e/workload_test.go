package e2e

import (
	"cmp"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"outbox-relay/internal/test/testenv"
	"outbox-relay/internal/test/testenv/pgserver"
	"outbox-relay/internal/test/workload"
)

// Whatever the application's transactions look like, the stream gets exactly their committed events. The test runs two seeds, or
// consecutive seeds from WORKLOAD_SEED on for as long as WORKLOAD_TIME says.
func TestRandomTransactions(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("WORKLOAD_SEED"), "0"), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	length, err := time.ParseDuration(cmp.Or(os.Getenv("WORKLOAD_TIME"), "0"))
	if err != nil {
		t.Fatal(err)
	}
	cluster := testenv.SeasonedPostgres(t, workload.ServerSettings)
	first := seed
	for end := time.Now().Add(length); ; seed++ {
		passed := t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { runWorkload(t, cluster, seed) })
		if !passed || seed > first && time.Now().After(end) {
			return
		}
	}
}

func runWorkload(t *testing.T, cluster *pgserver.Cluster, seed uint64) {
	const transactions = 15 // of each connection, in each phase
	b := setupOn(t, cluster, testenv.NATSOptions{})
	b.exec(workload.Schema)
	setting := []string{"AFTER_PUBLISH=mark", "AFTER_PUBLISH=delete", "AFTER_PUBLISH=keep", "FOLLOW=rows"}[seed%4]
	b.env = b.with(setting, noWindow)
	if seed%3 == 2 {
		b.useAnyStream(jetstream.StreamConfig{})
	}
	application := workload.New(seed, []*pgx.Conn{b.connect(), b.connect(), b.connect(), b.connect()})
	if seed%5 == 1 || seed%5 == 3 {
		b.exec(workload.PartitionOutbox)
		b.migrate()
		b.grant()
		application.UsePartitions()
	}
	r := b.streaming()

	// The relay keeps up, falls behind, reads a backlog, and after a crash reads transactions again.
	b.must(application.Run(t.Context(), transactions))
	requireLeaves(t, r)
	b.must(application.Run(t.Context(), transactions))
	stored := b.last()
	r = b.streaming()
	var writing errgroup.Group
	writing.Go(func() error { return application.Run(t.Context(), transactions) })
	t.Cleanup(func() { _ = writing.Wait() })
	testenv.Eventually(t, "a part of the backlog", func() bool { return b.last() > stored || !r.Running() })
	r.Kill()
	r = b.streaming()
	b.must(writing.Wait())

	waiting := b.startCommand("wait")
	testenv.Eventually(t, "all events", func() bool { return !waiting.Running() || !r.Running() })
	requireLeaves(t, r)
	requireEnd(t, waiting, 0)
	var payloads []string
	for _, m := range b.messages() {
		payloads = append(payloads, string(m.Data))
	}
	b.must(application.Check(payloads))
	t.Logf("%d events in %d partitions, with %s", len(payloads), b.count(`select count(*) from pg_partition_tree('events') where isleaf`), setting)
}
