package sink

import (
	"context"
	"strings"
	"sync"
)

// denialWatch ends the requests that NATS denies. The client library keeps only the last error, so of several requests that
// are denied at once, all but one would wait for their timeout. Safe for concurrent use.
type denialWatch struct {
	mu   sync.Mutex
	open map[*watchedRequest]struct{}
}

type watchedRequest struct {
	subjects []string
	end      context.CancelCauseFunc
}

// watch returns a context that ends if NATS denies one of the subjects. Its cause is then a *DeniedError.
func (w *denialWatch) watch(ctx context.Context, subjects ...string) (context.Context, context.CancelFunc) {
	ctx, end := context.WithCancelCause(ctx)
	request := &watchedRequest{subjects: subjects, end: end}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.open == nil {
		w.open = map[*watchedRequest]struct{}{}
	}
	w.open[request] = struct{}{}
	return ctx, func() {
		end(nil)
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.open, request)
	}
}

// noteViolation takes each permission error of the connection.
func (w *denialWatch) noteViolation(violation error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for request := range w.open {
		if err := denied(violation, request.subjects...); err != nil {
			request.end(err)
		}
	}
}

// withoutDomain returns the subject whose permission a server of the domain checks.
// Source: generateJSMappingTable in nats-server's server/jetstream_api.go.
func (c *Client) withoutDomain(subject string) string {
	return strings.Replace(subject, c.api, "$JS.API.", 1)
}
