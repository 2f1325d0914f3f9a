package ops_test

import (
	"net/http"
	"testing"
	"time"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/test/testenv"
)

// A relay that stays up never asks for a restart. It replaces a stalled session itself, once.
func TestStalledSidecarStaysHealthy(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	t.Parallel()
	e := newEnds(t)
	config := e.config()
	config.StallAfter = time.Second
	config.Grace = time.Second
	config.StayUp = true
	s := serve(t, config, func(s *ops.Serving) { s.Admin.StayUp = true })
	s.run()
	s.await("/readyz", http.StatusOK, "streaming")
	release := e.barred(t)
	e.exec(t, insertOne)
	s.await("/api/status", http.StatusOK, "the session was stalled")
	s.await("/healthz", http.StatusOK, "OUTBOX_ON_FATAL is wait: streaming: stalled")
	release()
	s.await("/metrics", http.StatusOK, "outbox_relay_events_recorded_total 1\n")
	s.await("/readyz", http.StatusOK, "streaming")
}
