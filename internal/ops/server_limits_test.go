package ops_test

import (
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/relay"
	"outbox-relay/internal/test/testenv"
)

func TestIdleConnectionsDoNotSilenceTheProbes(t *testing.T) {
	t.Parallel()
	for _, opened := range []int{300, 900} {
		s := serve(t, relay.Config{})
		var closed atomic.Int64
		for range opened {
			conn, err := net.Dial("tcp", s.addr)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = conn.Close() })
			go func() {
				_, _ = conn.Read(make([]byte, 1))
				closed.Add(1)
			}()
		}
		s.require("/healthz", 200, "ok")
		// The server's own timeout for a first request is longer.
		testenv.EventuallyWithin(t, 4*time.Second, "the oldest connections to be closed", func() bool { return opened-int(closed.Load()) <= 256 })
	}
}

// requireRefusalsBeyond sends requests at once, and requires that all but so many are refused while those wait.
func (s *served) requireRefusalsBeyond(limit, requests int, release func(), send func() (status int)) {
	var refused atomic.Int64
	var all sync.WaitGroup
	for range requests {
		all.Go(func() {
			if send() == http.StatusTooManyRequests {
				refused.Add(1)
			}
		})
	}
	testenv.Eventually(s, "the refusals", func() bool { return int(refused.Load()) >= requests-limit })
	s.require("/healthz", 200, "ok")
	release()
	all.Wait()
	if served := requests - int(refused.Load()); served != limit {
		s.Errorf("%d of %d requests were served, want %d", served, requests, limit)
	}
}

func TestScrapesAreLimited(t *testing.T) {
	t.Parallel()
	for _, requests := range []int{20, 200} {
		gate := make(chan struct{})
		s := serve(t, relay.Config{}, func(serving *ops.Serving) {
			serving.Gatherer = prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
				<-gate
				return nil, nil
			})
		})
		s.requireRefusalsBeyond(8, requests, func() { close(gate) }, func() int {
			status, _ := s.get("/metrics")
			return status
		})
	}
}

func TestRetriesAreLimited(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, requests := range []int{3, 30} {
		e := newEnds(t)
		s := serve(t, e.config(), withToken)
		owner, err := pgx.Connect(t.Context(), e.postgres)
		if err == nil {
			_, err = owner.Exec(t.Context(), `begin; lock table events`)
		}
		if err != nil {
			t.Fatal(err)
		}
		s.requireRefusalsBeyond(2, requests, func() { _ = owner.Close(t.Context()) }, func() int {
			status, _ := s.post(`{"all": true}`, "Authorization: Bearer "+token)
			return status
		})
	}
}

// Browsers and connection pools open connections ahead of need.
func TestStopWaitsForRequestsButNotForSilentConnections(t *testing.T) {
	t.Parallel()
	scraping := make(chan struct{})
	silentClosed := make(chan struct{})
	s := serve(t, relay.Config{}, func(serving *ops.Serving) {
		serving.Gatherer = prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
			close(scraping)
			<-silentClosed
			return nil, nil
		})
	})
	silent, err := net.Dial("tcp", s.addr)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = silent.Close() }()
	go func() {
		<-scraping
		s.stop()
		_, _ = silent.Read(make([]byte, 1))
		close(silentClosed)
	}()

	// The scrape blocks until the server closes the silent connection. If stopping takes too long, the test fails in its cleanup.
	if status, body := s.get("/metrics"); status != http.StatusOK {
		t.Errorf("the scrape got %d: %s", status, body)
	}
}
