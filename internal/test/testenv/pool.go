package testenv

import (
	"context"
	"errors"
	"path"
	"sync"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/test/testenv/pgserver"
)

// clusterPool has the clusters that the function Postgres lends to tests. A new cluster would add 50% to the cost of a typical test.
//
// In the default tier, all tests of a package use one cluster at the same time. In the other tiers, a cluster has one test
// at a time: each walsender decodes the WAL of its whole cluster, and these tiers have tests that write much.
type clusterPool struct {
	mu  sync.Mutex
	all []*pooledCluster
	// lent maps the name of a running test to its cluster.
	lent map[string]*pooledCluster
}

type pooledCluster struct {
	cluster *pgserver.Cluster
	// borrowers is the number of running tests that have the cluster. It is guarded by the pool's mu.
	borrowers int
	// backendCPU divides the CPU time of the server's backends among those tests.
	backendCPU *cpuShares
}

var clusters = clusterPool{lent: map[string]*pooledCluster{}}

// Postgres returns a cluster that other tests reuse, in the default tier even at the same time.
// Later calls in the test and its subtests return the same one.
// A test that stops or configures its server takes OwnPostgres or SeasonedPostgres instead.
func Postgres(tb testing.TB) *pgserver.Cluster {
	tb.Helper()
	NotShort(tb)
	if pooled := clusters.findLent(tb.Name()); pooled != nil {
		return pooled.cluster
	}
	admit(tb)
	pooled, err := clusters.lend(tb)
	if err != nil {
		tb.Fatalf("start Postgres: %v", err)
	}
	tb.Cleanup(func() { clusters.takeBack(tb.Name()) })
	if !pooled.cluster.Running() {
		tb.Fatalf("an earlier test left this Postgres stopped; its log:\n%s", pooled.cluster.LogTail())
	}
	pooled.backendCPU.include(tb)
	return pooled.cluster
}

// findLent returns the cluster of a test or of one of its parents, or nil.
func (p *clusterPool) findLent(test string) *pooledCluster {
	p.mu.Lock()
	defer p.mu.Unlock()
	for ; test != "."; test = path.Dir(test) {
		if pooled := p.lent[test]; pooled != nil {
			return pooled
		}
	}
	return nil
}

func (p *clusterPool) lend(tb testing.TB) (*pooledCluster, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pooled, err := p.findOrStart(tb)
	if err != nil {
		return nil, err
	}
	pooled.borrowers++
	p.lent[tb.Name()] = pooled
	return pooled, nil
}

// findOrStart returns a cluster that can take another test. The caller holds mu.
func (p *clusterPool) findOrStart(tb testing.TB) (*pooledCluster, error) {
	for _, pooled := range p.all {
		if pooled.borrowers == 0 || runningTier == defaultTier {
			return pooled, nil
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	cluster, err := pooledSeed.start(ctx, tb, nil)
	if err != nil {
		return nil, err
	}
	pooled := &pooledCluster{cluster: cluster, backendCPU: newCPUShares(func() time.Duration {
		used, _ := machine.ChildrenCPU(cluster.Pid()) // without /proc, backends aren't counted
		return used
	})}
	p.all = append(p.all, pooled)
	return pooled, nil
}

func (p *clusterPool) takeBack(test string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lent[test].borrowers--
	delete(p.lent, test)
}

// close must come after the last test.
func (p *clusterPool) close() (err error) {
	for _, pooled := range p.all {
		err = errors.Join(err, pooled.cluster.Close())
	}
	return err
}
