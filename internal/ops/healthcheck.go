package ops

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

// Healthcheck asks the relay that serves on addr, which is OUTBOX_HTTP_ADDR, for /healthz, and returns an
// error unless it is well. It takes at most 5 s. It is for containers, whose image has no shell to ask
// with.
func Healthcheck(ctx context.Context, addr string) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	text, code, err := get(ctx, addr, "/healthz")
	if err != nil {
		return err
	}
	if code != http.StatusOK {
		return fmt.Errorf("the relay is unhealthy: %s", strings.TrimSpace(string(text[:min(len(text), 200)])))
	}
	return nil
}

// get asks the relay that serves on addr, and returns the first MiB of the answer.
func get(ctx context.Context, addr, path string) (body []byte, code int, err error) {
	if addr == "" {
		return nil, 0, fmt.Errorf("OUTBOX_HTTP_ADDR is empty: the relay serves no health check")
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, 0, fmt.Errorf("OUTBOX_HTTP_ADDR: %w", err)
	}
	if ip := net.ParseIP(host); host == "" || ip.IsUnspecified() {
		host = "127.0.0.1" // not localhost, which an image without /etc/hosts does not know
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(host, port)+path, nil)
	if err != nil {
		return nil, 0, err
	}
	request.Close = true // there is no second request
	// HTTP_PROXY is for the outside.
	response, err := (&http.Transport{}).RoundTrip(request)
	if err != nil {
		return nil, 0, fmt.Errorf("ask the relay: %w", err)
	}
	defer response.Body.Close()
	body, err = io.ReadAll(io.LimitReader(response.Body, 1<<20))
	return body, response.StatusCode, err
}
