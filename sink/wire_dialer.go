package sink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"
)

const (
	// dialWait is how long a connection attempt may take. On a slow link, it waits behind the bytes that are under way.
	dialWait = 10 * time.Second
	// advertisedWait is how long an attempt to reach an advertised address may delay the attempts to reach other servers.
	advertisedWait = 500 * time.Millisecond
)

// errAdvertised marks the failures to reach an advertised address that are normal behind a balancer or NAT.
var errAdvertised = errors.New("an address that the cluster advertises")

// dialer opens TCP connections to NATS. Safe for concurrent use.
//
// A cluster advertises the addresses of its servers, and the client library tries them in turn with the configured ones.
// Behind a balancer or NAT, they never answer. So the dialer waits only briefly for an advertised address, and lets the attempt
// finish in the background. If it succeeds there, the link is merely slow, and the next attempt gets the full time.
type dialer struct {
	open DialFunc
	// configured has host and port of each server in OUTBOX_NATS_URL.
	configured []string

	// mu guards advertised.
	mu         sync.Mutex
	advertised map[string]addressState
}

type addressState int

const (
	// addressUnknown says that the address was never tried, or that the last attempt has failed.
	addressUnknown addressState = iota
	addressBeingTried
	addressReached
)

func newDialer(open DialFunc, servers []string) *dialer {
	if open == nil {
		open = (&net.Dialer{Timeout: dialWait}).DialContext
	}
	d := &dialer{open: open, advertised: map[string]addressState{}}
	for _, u := range parseServers(servers) {
		d.configured = append(d.configured, addressOf(u))
	}
	return d
}

func (d *dialer) isConfigured(address string) bool { return slices.Contains(d.configured, address) }

func (d *dialer) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if d.isConfigured(address) {
		return d.open(ctx, network, address)
	}
	switch d.beginAttempt(address) {
	case addressReached:
		return d.dialAdvertised(ctx, network, address)
	case addressBeingTried:
		return nil, describeSilentAddress(address)
	default:
		return d.dialBriefly(ctx, network, address)
	}
}

// beginAttempt returns the state that the address had before.
func (d *dialer) beginAttempt(address string) addressState {
	d.mu.Lock()
	defer d.mu.Unlock()
	before := d.advertised[address]
	d.advertised[address] = addressBeingTried
	return before
}

// dialAdvertised makes one attempt, and remembers its result.
func (d *dialer) dialAdvertised(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := d.open(ctx, network, address)
	d.mu.Lock()
	defer d.mu.Unlock()
	if err != nil {
		delete(d.advertised, address)
		return nil, err
	}
	d.advertised[address] = addressReached
	return conn, nil
}

// dialBriefly returns after advertisedWait at the latest. The attempt continues until ctx ends, and a late connection is closed.
func (d *dialer) dialBriefly(ctx context.Context, network, address string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	results := make(chan result)
	waiting, stopWaiting := context.WithTimeout(ctx, advertisedWait)
	defer stopWaiting()
	go func() {
		conn, err := d.dialAdvertised(ctx, network, address)
		select {
		case results <- result{conn, err}:
		case <-waiting.Done():
			if err == nil {
				_ = conn.Close()
			}
		}
	}()
	select {
	case r := <-results:
		return r.conn, r.err
	case <-waiting.Done():
		return nil, describeSilentAddress(address)
	}
}

func describeSilentAddress(address string) error {
	return fmt.Errorf("no answer yet from %s, %w", address, errAdvertised)
}
