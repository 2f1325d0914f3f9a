package sink

// A server that is cut off from its cluster keeps its clients, and answers their pings. Only JetStream's answers show that the
// connection is useless. This file decides when the client leaves such a server. It then breaks the connection, and an ordinary
// reconnect follows.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

const (
	// leaveAfter is how long requests must keep failing before the client leaves a server. An election takes up to half of that.
	leaveAfter = 20 * time.Second
	// maxFailureGap is the longest time between two failures of one series. An idle relay makes a request every 30 s.
	maxFailureGap = 45 * time.Second
	// peerLifetime is how long the client remembers an address that its server no longer advertises.
	peerLifetime = 5 * time.Minute
	// minInitialSwitches is how many other servers a new client tries even if it has only one URL, which may be a balancer.
	minInitialSwitches = 2
)

// errLeft is the cause of a disconnect that the client has made itself.
var errLeft = errors.New("the relay has closed it to try another server")

// failureSeries measures how long requests have failed without a success in between. Safe for concurrent use.
type failureSeries struct{ span atomic.Pointer[failureSpan] }

type failureSpan struct{ first, last time.Time }

// extend adds a request that was sent at askedAt, and has failed now. It returns the series' duration.
func (s *failureSeries) extend(askedAt, now time.Time) time.Duration {
	span := failureSpan{first: askedAt, last: now}
	if earlier := s.span.Load(); earlier != nil && askedAt.Sub(earlier.last) <= maxFailureGap {
		span.first = earlier.first
	}
	s.span.Store(&span)
	return now.Sub(span.first)
}

// end is cheap enough to be called for each ack.
func (s *failureSeries) end() {
	if s.span.Load() != nil {
		s.span.Store(nil)
	}
}

// serverHealth is what JetStream's answers on one connection show about its server. Safe for concurrent use.
type serverHealth struct {
	// unanswered measures how long requests and events have reached no leader. Any answer of a leader ends it.
	unanswered failureSeries
	// leaderless measures how long the server has reported no leader of the cluster. Acks don't end it, since a server that
	// is cut off still serves a stream whose only replica it has.
	leaderless failureSeries
	// hasDenied says that the server has denied a permission since a leader last answered a request. That explains any silence.
	hasDenied atomic.Bool
}

// askLeader makes a request that only a leader can answer, and leaves the server if such requests keep failing.
//
// A client that has never had an answer has no reason to prefer its server. If that seems to be cut off, askLeader repeats the
// request on other servers at once. So a command or a spare isn't misled by the server that it happened to pick.
func (c *Client) askLeader(ctx context.Context, request func() error) error {
	for {
		conn := c.wire.live.Load()
		askedAt := time.Now()
		err := request()
		switch {
		case conn == nil, ctx.Err() != nil, route.IsUnreadable(err):
		case !isUnavailable(err):
			c.noteLeaderAnswer(conn)
		case c.mayBeCutOff(conn, err) && c.initialSwitchesLeft.Add(-1) >= 0:
			c.leave(conn, "no leader of JetStream answers there")
			if c.awaitOtherConnection(ctx, conn) {
				continue
			}
		default:
			// On a slow link, a request can wait for long before the server gets it. That time doesn't count.
			askedAt = time.Now().Add(-min(time.Since(askedAt), requestTimeout))
			c.noteUnanswered(conn, askedAt)
		}
		return err
	}
}

// mayBeCutOff reports whether another server could answer the request. Until a server notices that it is cut off, it is silent.
func (c *Client) mayBeCutOff(conn *wireConn, err error) bool {
	isSilent := errors.Is(err, context.DeadlineExceeded) && !conn.health.hasDenied.Load()
	return streamview.IsLeaderless(err) || isSilent && conn.isClustered.Load() && len(c.config.Servers) > 1
}

// isUnavailable reports whether a request has failed without reaching a leader.
func isUnavailable(err error) bool {
	refusal, isRefused := errors.AsType[*jetstream.APIError](err)
	if isRefused {
		return slices.Contains(passing, refusal.ErrorCode) || errors.Is(err, jetstream.ErrJetStreamNotEnabled)
	}
	return err != nil
}

func (c *Client) noteLeaderAnswer(conn *wireConn) {
	conn.health.unanswered.end()
	conn.health.hasDenied.Store(false)
	c.initialSwitchesLeft.Store(0)
	c.peers.remember(c.nc)
}

// noteAck is called for each answer of a stream to an event, also for a refusal.
func (c *Client) noteAck() {
	if conn := c.wire.live.Load(); conn != nil {
		conn.health.unanswered.end()
	}
}

// noteUnanswered is called for a request or an event that has reached no leader.
func (c *Client) noteUnanswered(conn *wireConn, askedAt time.Time) {
	if !conn.health.hasDenied.Load() && conn.health.unanswered.extend(askedAt, time.Now()) >= leaveAfter {
		c.leave(conn, fmt.Sprintf("no leader of JetStream has answered for %s", leaveAfter))
	}
}

// noteClusterAnswer takes the result of a request that a server refuses while it knows no leader of the cluster.
func (c *Client) noteClusterAnswer(err error) {
	conn := c.wire.live.Load()
	now := time.Now()
	switch {
	case conn == nil:
	case err == nil:
		conn.health.leaderless.end()
	case streamview.IsLeaderless(err) && conn.health.leaderless.extend(now, now) >= leaveAfter:
		c.leave(conn, fmt.Sprintf("the server has known no leader of its cluster for %s", leaveAfter))
	}
}

// switchServerToRecheck is called for an answer that ends the relay if it lasts, such as "stream not found". It makes the next request go
// to another server, at most once per leaveAfter. While a sender runs, it does nothing: the next session will ask again.
func (c *Client) switchServerToRecheck(ctx context.Context, answer error) {
	conn := c.wire.live.Load()
	if conn == nil || c.sender.Load() != nil || time.Since(conn.dialedAt) < leaveAfter {
		return
	}
	c.leave(conn, "this server's answer may be wrong: "+answer.Error())
	c.awaitOtherConnection(ctx, conn)
}

// leave breaks the connection. The client library then connects to the next server.
func (c *Client) leave(conn *wireConn, why string) {
	if conn.life.Err() != nil {
		return
	}
	c.wire.detours.Store(new(c.peers.listWithdrawn(c.nc)))
	c.wire.left.Store(conn)
	conn.fail(fmt.Errorf("%w: %s", errLeft, why))
}

// awaitOtherConnection reports whether the client has connected again within the time for one request.
func (c *Client) awaitOtherConnection(ctx context.Context, old *wireConn) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	err := wait.Until(ctx, 10*time.Millisecond, func() (bool, error) {
		conn := c.wire.live.Load()
		return conn != nil && conn != old, nil
	})
	return err == nil
}

// peerList remembers the addresses that the cluster has advertised lately. A server that is cut off withdraws the addresses of
// all others, and the client library then forgets them. Safe for concurrent use.
type peerList struct {
	mu     sync.Mutex
	seenAt map[string]time.Time
}

func (l *peerList) remember(nc *nats.Conn) {
	advertised := parseServers(nc.DiscoveredServers())
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.seenAt == nil {
		l.seenAt = map[string]time.Time{}
	}
	for _, u := range advertised {
		l.seenAt[u.Host] = time.Now()
	}
	maps.DeleteFunc(l.seenAt, func(_ string, at time.Time) bool { return time.Since(at) > peerLifetime })
}

// listWithdrawn returns the remembered addresses that the client library no longer knows.
func (l *peerList) listWithdrawn(nc *nats.Conn) []string {
	l.mu.Lock()
	withdrawn := maps.Clone(l.seenAt)
	l.mu.Unlock()
	for _, u := range parseServers(nc.Servers()) {
		delete(withdrawn, u.Host)
	}
	return slices.Collect(maps.Keys(withdrawn))
}
