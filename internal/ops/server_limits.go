package ops

// This file limits what HTTP clients can cost the relay and Postgres. docs/metrics.md states the limits.

import (
	"net"
	"net/http"
	"slices"
	"sync"
)

// These limit the open connections, and the requests that are served at once. Probes have no limit of their own.
const (
	maxConnections   = 256
	maxScrapes       = 8
	maxPageRequests  = 32
	maxRetryRequests = 2
)

// limitRequests lets next serve at most limit requests at a time. It answers additional ones with 429.
func limitRequests(limit int, next http.Handler) http.Handler {
	slots := make(chan struct{}, limit)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case slots <- struct{}{}:
			defer func() { <-slots }()
			next.ServeHTTP(w, r)
		default:
			w.Header().Set("Retry-After", "1")
			refuse(w, refusal(http.StatusTooManyRequests, "the relay serves only %d such requests at once: try again", limit))
		}
	})
}

// connectionLimit closes an old connection when one too many is opened. Refusing the new one would lock the probes out.
type connectionLimit struct {
	mu sync.Mutex
	// idle has the connections that wait for a request, and busy the others. In both, the oldest entry comes first.
	idle, busy []net.Conn
}

// track is for http.Server.ConnState.
func (l *connectionLimit) track(conn net.Conn, state http.ConnState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forget(conn)
	switch state {
	case http.StateNew:
		if open := slices.Concat(l.idle, l.busy); len(open) >= maxConnections {
			l.forget(open[0])
			_ = open[0].Close() // its client may have closed it already
		}
		l.idle = append(l.idle, conn)
	case http.StateIdle:
		l.idle = append(l.idle, conn)
	case http.StateActive:
		l.busy = append(l.busy, conn)
	case http.StateHijacked, http.StateClosed:
	}
}

// closeIdle closes the connections that wait for a request.
func (l *connectionLimit) closeIdle() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.idle {
		_ = conn.Close() // its client may have closed it already
	}
}

func (l *connectionLimit) forget(conn net.Conn) {
	isSame := func(other net.Conn) bool { return other == conn }
	l.idle = slices.DeleteFunc(l.idle, isSame)
	l.busy = slices.DeleteFunc(l.busy, isSame)
}
