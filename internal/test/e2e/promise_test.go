package e2e

import (
	"slices"
	"testing"
)

// The whole promise in one short story: a backfill, kill -9 and an outage of NATS under load, and a
// parked event that is retried. The other tiers try each of them at length.
func TestEachEventOnceAndInOrder(t *testing.T) {
	t.Parallel()
	b := setup(t)
	backlog := b.insert(500)
	r := b.streaming(noWindow)
	b.requireStatus("published", backlog)

	oracle := b.oracle()
	writers := b.write(2)
	for range 3 {
		writers.await(200)
		r.Kill()
		r = b.streaming(noWindow)
	}
	b.nats.Stop()
	writers.await(200)
	writers.stop()
	b.nats.Restart()
	ids := slices.Concat(backlog, oracle.committed())
	b.requireStatus("published", ids)

	parked := b.reject(1)
	ids = append(ids, b.insert(1)...)
	b.requireStatus("failed", parked)
	b.requireStatus("published", ids)
	b.fix()
	b.exec(`select outbox_retry($1)`, parked[0])
	b.requireStatus("published", parked)
	requireLeaves(t, r)
	b.requireStream(append(ids, parked...))
}
