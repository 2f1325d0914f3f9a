// Package ops is what an operator sees of a relay and does about it: the HTTP server with metrics, health
// and the status page, and the commands. It owns no state of the relay: the server shows what relay.Relay
// reports, and each command asks Postgres and NATS on connections of its own, whether a relay runs or not.
// What it prints for machines (the JSON of status and doctor, the names of checks, exit codes) is stable.
// No command and no page shows a secret, and nothing here holds the relay up.
//
// The server is in server.go. access.go decides who may ask it, and server_limits.go how much. health.go answers the probes, and tracing.go exports spans.
// The files page*.go have the status page and its API. Of those, only page_parked_retry.go changes something, and page_cache.go
// limits how often the others ask the servers.
//
// The commands are methods of Admin. admin.go has their connection and their errors, admin_rows.go retry
// and park, admin_drop.go drop, replay.go replay, verify*.go verify, show.go show, and status*.go status. The doctor is
// in doctor.go; healthcheck.go asks a relay by HTTP.
//
// status, doctor, wait and a relay's survey (survey.go) judge nothing: internal/facts reads the servers, and internal/checks
// has the checks that they share.
package ops

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"outbox-relay/internal/relay"
)

// Serving is what a Server shows, and to whom. Relay, Gatherer, Journal and Log must be set.
type Serving struct {
	Relay    *relay.Relay        // the only source of the figures
	Gatherer prometheus.Gatherer // what /metrics serves
	Journal  *Journal            // the last warnings and errors
	Log      *slog.Logger        // gets what the page has changed
	Admin    Admin               // asks Postgres for failed events, while somebody looks; its HTTP is the server's own address
	// Token returns OUTBOX_HTTP_TOKEN, which a request must carry to change anything. It is called at each
	// use, so that a new token needs no restart. Nil: nothing can be changed.
	Token   func() (string, error)
	Debug   bool   // serve profiles under /debug/pprof/
	Version string // of the relay, for the page
}

// Server serves the status page, /metrics, /healthz and /readyz.
type Server struct {
	Serving
	about   about          // made once: it does not change while the process runs
	history *recent[point] // one point per second, whether somebody looks or not

	parked      *cache[parkedList]
	retryDenied *cache[bool] // false until it is known
	latest      *cache[latest]
	consumers   *consumerWatch
	rows        *rowsWatch
	holder      *cache[holderReading]
	searching   sync.Mutex // held during a search
}

// NewServer returns a server for the relay. Nothing runs before Run.
func NewServer(what Serving) *Server {
	what.Admin.streams = newCache(what.Admin.readRoutes)
	return &Server{Serving: what, about: what.about(), history: newHistory(),
		parked: newCache(what.Admin.readParked), retryDenied: newCache(what.Admin.isRetryDenied), latest: newLatestCache(what.Admin),
		consumers: newConsumerWatch(what.Admin, what.Relay), rows: newRowsWatch(what.Admin), holder: newCache(what.Admin.readHolder)}
}

// Run serves on the listener until ctx ends. It returns when all requests have been answered, or after 2 s,
// and the history is no longer written. An error is one of the listener, or says that requests were cut
// off.
func (s *Server) Run(ctx context.Context, listener net.Listener) error {
	connections := new(connectionLimit)
	// These limits keep a client that is slow, or never finishes, from holding a connection for ever.
	server := &http.Server{
		Handler:           s.routes(),
		ReadHeaderTimeout: 5 * time.Second,
		ReadTimeout:       10 * time.Second,
		WriteTimeout:      30 * time.Second,
		IdleTimeout:       time.Minute,
		MaxHeaderBytes:    16 << 10,
		ConnState:         connections.track,
	}
	// Buffered, so that the shutdown can finish although nobody reads its result.
	stopped := make(chan error, 1)
	stop := context.AfterFunc(ctx, func() {
		closing, cancel := context.WithTimeout(context.Background(), 2*time.Second)
		defer cancel()
		stopped <- server.Shutdown(closing)
	})
	observing, end := context.WithCancel(ctx)
	var observer sync.WaitGroup
	observer.Go(func() { observe(observing, s.Relay, s.history) })
	observer.Go(func() { s.consumers.list.run(observing) })
	observer.Go(func() { s.rows.count.run(observing) })
	observer.Go(func() { s.holder.run(observing) })
	if s.Token != nil && s.Admin.Postgres != nil {
		s.retryDenied.peek() // so that the first visitor gets the answer
		observer.Go(func() { s.retryDenied.run(observing) })
	}
	defer observer.Wait()
	defer end()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		stop()
		return fmt.Errorf("serve on %s: %w", listener.Addr(), err)
	}
	// Otherwise Shutdown would wait for connections that have sent no request yet, although it would no longer serve them.
	connections.closeIdle()
	return <-stopped
}

// routes separates what machines ask for from what browsers do: only the latter is refused under another
// site's name, so that a probe or a scraper can use any name for this host.
func (s *Server) routes() http.Handler {
	mux := http.NewServeMux()
	watches := prometheus.NewRegistry()
	watches.MustRegister(s.consumers, s.rows)
	mux.Handle("GET /metrics", limitRequests(maxScrapes, promhttp.HandlerFor(prometheus.Gatherers{s.Gatherer, watches}, promhttp.HandlerOpts{})))
	mux.HandleFunc("GET /healthz", s.healthz)
	mux.HandleFunc("GET /readyz", s.readyz)
	mux.Handle("/", ownHost(s.Admin.HTTP, limitRequests(maxPageRequests, s.pageRoutes())))
	return guarded(mux)
}

// pageRoutes is what browsers ask for. Only a POST changes something, and it needs the token.
func (s *Server) pageRoutes() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /", pageFiles())
	mux.HandleFunc("GET /api/status", s.status)
	mux.Handle("GET /api/parked", answering(s.listParked))
	mux.Handle("GET /api/consumers", answering(s.listConsumers))
	mux.Handle("GET /api/latest", answering(s.listLatest))
	mux.Handle("GET /api/show", answering(s.search))
	mux.Handle("POST /api/retry", limitRequests(maxRetryRequests, answering(s.retry)))
	if s.Debug {
		mux.HandleFunc("GET /debug/pprof/", pprof.Index)
		mux.HandleFunc("GET /debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("GET /debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("GET /debug/pprof/trace", pprof.Trace)
	}
	return mux
}
