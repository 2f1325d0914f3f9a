// Package sink publishes events to a JetStream stream, each exactly once and in order. It owns the
// connection to NATS, the stream's configuration, and the chain of publishes, in
// which the server refuses every message that isn't the next one.
//
// A Client is one connection, which outlives sessions. Each session gets a Chain from it. What a chain
// decides is in package window, which is pure; this package does the I/O for it.
//
//   - Connection: connect.go with auth.go. The files wire*.go have the socket, which the chain and the client library
//     share. patience.go gives requests their time, and leave.go gives up a server that reaches no leader.
//   - Publishing: chain.go sends and takes answers, resync.go repairs interruptions, parked.go passes an event that an
//     operator has parked, and ack.go reads answers. Package message writes the messages.
//   - Streams of others: anysender.go takes the place of the chain, with anyroutes.go and anyfinder.go for lookups, and
//     anywaits.go for events that fail. Package keyed decides for them.
//   - inspect.go and anyinspect.go say when a stream is inspected for damage.
//   - Stream: stream.go creates, checks and reads it, and resume.go matches its end with the events of a
//     start. examine.go and usage.go answer the questions of doctor and the status page.
package sink

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/backoff"
	"outbox-relay/internal/base/repeat"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/sink/message"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
	"outbox-relay/sink/window"
)

// minServer is the oldest NATS server that the fault suite was run on, and the
// relay works with. A variable, so that the linker can lower it (-X), to try the
// suite on older ones.
var minServer = "2.10.27"

// Config says how to reach NATS, and what the stream and its messages look like.
type Config struct {
	Servers     []string // URLs; the client library chooses one
	Dial        DialFunc // opens the connections; nil: over TCP
	Auth        Auth
	TLS         TLS
	Domain      string // of JetStream; empty: the server's own
	InboxPrefix string // of all subjects on which the relay gets answers, for permissions
	Stream      StreamConfig
	Message     message.Config
	MaxInflight int // messages that may be sent and not answered
	MaxBytes    int // the bytes of their events
	// Development trades exactness for speed on a laptop: nothing waits for late copies of earlier sessions, and an event whose
	// id is in use waits for the end of the duplicate window instead of being parked.
	Development bool
	// IgnoresInterest sends an event to a stream of others even if that drops it for lack of a consumer.
	IgnoresInterest bool
}

// DialFunc opens a connection, as net.Dialer.DialContext does.
type DialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// Client is the connection to NATS. It reconnects forever. Publishes that were in flight when the
// connection broke are the chain's business: see Chain. Safe for concurrent use.
type Client struct {
	config Config
	log    *slog.Logger
	auth   []nats.Option       // how to authenticate, for each connection
	wire   *wire               // the connection below the client library's
	end    context.CancelFunc  // ends every attempt to connect
	nc     *nats.Conn          // the client library's connection
	js     jetstream.JetStream // JetStream over nc
	api    string              // prefix of the subjects of the JetStream API, with the domain

	sender     atomic.Pointer[receiver]               // the one that runs; nil: none does
	reconnects atomic.Uint64                          // since Connect
	counted    atomic.Uint64                          // see Counted
	unreadable atomic.Uint64                          // see Unreadable
	closed     atomic.Pointer[error]                  // why the library has given up the connection: see ErrClosed; nil: it hasn't
	reported   atomic.Pointer[error]                  // the last error that belongs to no call; nil: none since it connected
	lastConfig atomic.Pointer[jetstream.StreamConfig] // of the stream, when it was last read; nil: it wasn't
	denied     atomic.Pointer[string]                 // the last permission that NATS denied; nil: none since publishing last worked
	seen       seen                                   // ids of messages that were read, for the next chain
	// hasNotedDot is set once the log has the line about an encoded dot.
	hasNotedDot atomic.Bool
	// apiAnsweredOn is the latest connection on which JetStream has answered a request of a View.
	apiAnsweredOn atomic.Pointer[wireConn]
	// landing is the time until which copies from ended chains may land, of this process or of one before
	// it.
	landing atomic.Pointer[time.Time]

	// initialSwitchesLeft is how many more servers the client may try before its first answer from a leader: see askLeader.
	initialSwitchesLeft atomic.Int64
	peers               peerList
	absence             absence
	restarts            restartSigns
	denials             denialWatch
	streams             streamview.Memory

	causes causes
}

// causes are the problems of the connection that can recur.
type causes struct {
	away       *repeat.Cause // not connected
	reported   *repeat.Cause // errors that the client library reports outside of any call
	permission *repeat.Cause // NATS denies a permission
	publishing *repeat.Cause // nothing is stored at present
	unreadable *repeat.Cause // rows have headers that some clients can't read
	subscriber *repeat.Cause // a core subscriber replies to events
}

// Connect connects to NATS. It waits and retries until ctx ends. Credentials that the server refuses, and a
// server that is too old, are errors at once. The connection then lasts until Close, and not only as long
// as ctx.
func Connect(ctx context.Context, config Config, log *slog.Logger) (*Client, error) {
	life, end := context.WithCancel(context.WithoutCancel(ctx)) // ends with ctx now, and with Close later
	defer context.AfterFunc(ctx, end)()
	config.Servers = splitServers(config.Servers)
	c := &Client{config: config, log: log, wire: newWire(life, newDialer(config.Dial, config.Servers), config.Servers, config.TLS), end: end,
		causes: causes{away: repeat.New(log), reported: repeat.New(log), permission: repeat.New(log), publishing: repeat.First(log),
			unreadable: repeat.New(log), subscriber: repeat.New(log)}}
	var err error
	if c.auth, err = config.Auth.options(); err != nil {
		end()
		return nil, err
	}
	if err := c.dial(ctx); err != nil {
		end()
		return nil, err
	}
	c.initialSwitchesLeft.Store(int64(max(len(config.Servers)-1, minInitialSwitches)))
	// A process that ended just before may have sent something that is still under way.
	c.MayLand(time.Now())
	if err := c.checkServer(); err != nil {
		c.Close()
		return nil, err
	}
	c.api = "$JS.API."
	if config.Domain != "" {
		c.api = "$JS." + config.Domain + ".API."
		c.js, err = jetstream.NewWithDomain(c.nc, config.Domain)
	} else {
		c.js, err = jetstream.New(c.nc)
	}
	if err != nil {
		c.Close()
		return nil, fmt.Errorf("set up JetStream: %w", err)
	}
	return c, nil
}

// Landing returns the time until which copies of earlier chains may land.
func (c *Client) Landing() time.Time { return *c.landing.Load() }

// MayLand says that copies of an ended chain, of this process or of another, may have been under way at that time.
func (c *Client) MayLand(at time.Time) {
	until := at.Add(window.TransitWait)
	if c.config.Development || c.config.Stream.Name == route.AnyStream {
		until = at
	}
	for known := c.landing.Load(); known == nil || known.Before(until); known = c.landing.Load() {
		c.landing.CompareAndSwap(known, &until)
	}
}

// AllLanded says that no copy of an ended chain is under way any more.
func (c *Client) AllLanded() { c.landing.Store(new(time.Now())) }

// slowAfter is how long an event may be on its way before a lost connection is put down to that: the server
// closes one that brings no whole message for too long.
const slowAfter = 2 * time.Second

// options returns the client library's options. The handlers in it tell the chain when the connection
// breaks and comes back.
func (c *Client) options() []nats.Option {
	return append([]nats.Option{
		nats.Name("outbox-relay"),
		nats.MaxReconnects(-1),
		nats.CustomReconnectDelay(func(int) time.Duration { return backoff.Jitter(500 * time.Millisecond) }),
		nats.ReconnectBufSize(-1), // a publish while disconnected fails: the chain sends again
		nats.IgnoreAuthErrorAbort(),
		nats.ReconnectOnFlusherError(),
		nats.PingInterval(5 * time.Second),
		nats.MaxPingsOutstanding(math.MaxInt), // the wire knows when the connection is dead: see pulse
		nats.CustomInboxPrefix(c.config.InboxPrefix),
		nats.SetCustomDialer(c.wire),
		nats.SkipHostLookup(), // the dialer does, and checks certificates by name
		nats.DisconnectErrHandler(func(_ *nats.Conn, err error) {
			late := c.wire.disconnected()
			if err == nil {
				return // it was closed
			}
			if late > slowAfter && !errors.Is(err, errDead) && !errors.Is(err, errLeft) {
				err = fmt.Errorf("%w: an event was on its way for %s: if the link is slow, raise ping_interval in the server's configuration", err, late.Round(time.Second))
			}
			c.absence.begin(time.Now())
			c.causes.away.Again("connection to NATS lost", "error", err)
			if sender := c.sender.Load(); sender != nil {
				(*sender).fail(fmt.Errorf("connection to NATS lost: %w", err))
			}
		}),
		nats.ReconnectErrHandler(func(_ *nats.Conn, err error) { c.noteReconnectFailure(err) }),
		nats.ReconnectHandler(func(nc *nats.Conn) {
			c.wire.connected(nc)
			c.peers.remember(nc)
			c.reconnects.Add(1)
			c.absence.end(time.Now())
			c.reported.Store(nil)
			c.causes.reported.Forget()
			c.causes.away.Over("connected to NATS again", "server", c.describeServer())
			if sender := c.sender.Load(); sender != nil {
				(*sender).reconnected()
			}
		}),
		nats.ClosedHandler(func(nc *nats.Conn) {
			err := fmt.Errorf("%w: %w", ErrClosed, cmp.Or(nc.LastError(), nats.ErrConnectionClosed))
			c.closed.Store(&err)
			if sender := c.sender.Load(); sender != nil {
				(*sender).fail(err)
			}
		}),
		nats.ErrorHandler(c.asyncError),
	}, c.auth...)
}

// noteReconnectFailure keeps the reason why the connection can't be made again, for explain.
func (c *Client) noteReconnectFailure(err error) {
	if c.wire.life.Err() != nil {
		return
	}
	if errors.Is(err, errAdvertised) {
		c.log.Debug("trying the next NATS server", "error", err)
		return
	}
	c.reported.Store(&err)
	c.causes.away.Again("can't connect to NATS again", "error", err, "remedy", cmp.Or(remedy(err), adviseUnreached(err)))
}

// adviseUnreached returns the remedy for a failure to connect that waiting may end.
func adviseUnreached(err error) string {
	if errors.Is(err, errNoGreeting) {
		return fault.CheckNATSRuns + "; if TLS ends at a balancer, or the server has handshake_first, set OUTBOX_NATS_TLS_FIRST=true"
	}
	return fault.CheckNATSRuns
}

const grantPermission = "grant the permission to the relay's user: add that subject to the list of deploy/nats/permissions.conf"

const grantInbox = "grant that to the relay's user, or set OUTBOX_NATS_INBOX_PREFIX to a prefix that it may subscribe to, such as _INBOX"

// adviseDenied returns the remedy for the server's report of a permission violation.
func adviseDenied(text string) string {
	if strings.Contains(strings.ToLower(text), "violation for subscription") {
		return grantInbox
	}
	if strings.Contains(text, "API.STREAM.INFO.") {
		return grantPermission + "; " + route.PublishOnly
	}
	return grantPermission
}

// asyncError gets errors that belong to no call. Above all, a publish that lacks permission gets no answer,
// and only this error names its subject.
//
// If the server refuses the nkey, another one may be configured by now. The library asks for other secrets
// at each attempt, while the public key is part of its options. So the connection ends, and with it the
// Client: see ErrClosed.
func (c *Client) asyncError(nc *nats.Conn, _ *nats.Subscription, err error) {
	if errors.Is(err, nats.ErrPermissionViolation) {
		c.denials.noteViolation(err)
		text := err.Error()
		optional := []string{"API." + directGet, "API.CONSUMER.LIST.", streamview.ConsumerName, streamview.UserInfoSubject, streamview.TestToken}
		if c.config.Stream.Name == route.AnyStream {
			optional = append(optional, `"$JS.`) // the lookups report their own failures
		}
		if slices.ContainsFunc(optional, func(subject string) bool { return strings.Contains(text, subject) }) {
			return
		}
		c.denied.Store(&text)
		c.wire.dialed.Load().health.hasDenied.Store(true)
		c.causes.permission.Fault("NATS denies a permission", "error", err, "remedy", adviseDenied(text))
		return
	}
	c.reported.Store(&err)
	if errors.Is(err, nats.ErrAuthorization) {
		if public, err := c.config.Auth.publicKey(); err == nil && public != nc.Opts.Nkey {
			nc.Close()
			return
		}
	}
	c.logServerError(err)
}

func (c *Client) logServerError(err error) {
	c.causes.reported.Again("NATS reports an error", "error", err)
	c.causes.reported.Lapse("NATS reports no more errors")
}

// dial connects, and repeats that with growing pauses as long as waiting can help.
func (c *Client) dial(ctx context.Context) error {
	c.absence.begin(time.Now())
	for attempt := 0; ; attempt++ {
		nc, err := nats.Connect(joinLibraryURLs(c.config.Servers...), c.options()...)
		if err == nil {
			c.nc = nc
			c.absence.end(time.Now())
			c.wire.connected(nc)
			c.peers.remember(nc)
			c.causes.away.Over("no longer waiting for NATS")
			c.log.Info("connected to NATS", "server", c.describeServer(), "version", nc.ConnectedServerVersion())
			return nil
		}
		if remedy := remedy(err); remedy != "" {
			return &fault.Error{What: "connect to NATS: " + err.Error(), Cause: err, Remedy: remedy}
		}
		if permanent(err) {
			return fmt.Errorf("connect to NATS: %w", err)
		}
		unreached := &fault.Error{What: "connect to NATS: " + err.Error(), Remedy: adviseUnreached(err)}
		wait.ReportFailure(ctx, &fault.Error{What: err.Error(), Remedy: unreached.Remedy, Cause: err})
		c.causes.away.Again("waiting for NATS", "error", err, "remedy", unreached.Remedy)
		if unreached.Cause = wait.For(ctx, Backoff.Delay(attempt)); unreached.Cause != nil {
			return unreached
		}
	}
}

// describeServer returns the URL of the latest connection's server, without credentials.
func (c *Client) describeServer() string {
	conn := c.wire.dialed.Load()
	server := url.URL{Scheme: "nats", Host: conn.address}
	if endpoint := c.wire.websockets.find(conn.address); endpoint != nil {
		server.Scheme = endpoint.Scheme
	} else if conn.secured != nil {
		server.Scheme = "tls"
	}
	return server.String()
}

// permanent reports whether the error is a mistake in the configuration, which no waiting fixes. Otherwise
// the server can't be reached for now.
func permanent(err error) bool {
	for _, fault := range []error{nats.ErrNoServers, nats.ErrTimeout, nats.ErrStaleConnection, nats.ErrConnectionClosed,
		nats.ErrMaxConnectionsExceeded} {
		if errors.Is(err, fault) {
			return false
		}
	}
	return errors.Is(err, errTrust) || errors.Is(err, errSecret) || errors.Is(err, nats.ErrInvalidArg)
}

// remedy returns what to do if the server doesn't trust the relay, or the relay doesn't trust the server;
// empty: the error is another one.
func remedy(err error) string {
	var unverified *tls.CertificateVerificationError
	var plain tls.RecordHeaderError
	var network *net.OpError
	switch {
	case errors.Is(err, nats.ErrAuthorization), errors.Is(err, nats.ErrAuthExpired), errors.Is(err, nats.ErrAuthRevoked),
		errors.Is(err, nats.ErrAccountAuthExpired), errors.Is(err, nats.ErrNkeysNotSupported):
		return "correct the relay's login: check OUTBOX_NATS_USER and OUTBOX_NATS_PASSWORD, or OUTBOX_NATS_CREDS, _NKEY or _TOKEN"
	case errors.As(err, &unverified):
		return "check OUTBOX_NATS_CA, and the host in OUTBOX_NATS_URL"
	case errors.As(err, &plain):
		return "unset OUTBOX_NATS_TLS_FIRST, or set handshake_first on the server"
	case errors.Is(err, nats.ErrSecureConnWanted):
		return "set up TLS on the server, or unset OUTBOX_NATS_CA, _CERT and _KEY and write nats:// in OUTBOX_NATS_URL"
	case errors.As(err, &network) && network.Op == "remote error": // a TLS alert; crypto/tls does not export its type
		return "check OUTBOX_NATS_CERT and OUTBOX_NATS_KEY"
	}
	return ""
}

// Barred reports whether the way to the stream is barred, and not the stream itself unusable: one side
// doesn't trust the other, a secret can't be read, or JetStream is disabled. All of that can be corrected
// outside the relay.
func Barred(err error) bool {
	return err != nil && (errors.Is(err, errNoJetStream) || remedy(err) != "" || permanent(err))
}

// checkServer refuses a server that is too old or doesn't support headers.
func (c *Client) checkServer() error {
	version := c.nc.ConnectedServerVersion()
	has, err := parseVersion(version)
	if err != nil {
		return fmt.Errorf("read the NATS server's version: %w", err)
	}
	least, err := parseVersion(minServer)
	if err != nil {
		return err
	}
	if slices.Compare(has[:], least[:]) < 0 {
		return &fault.Error{What: "the NATS server is version " + version, Remedy: "the relay needs " + minServer + " or newer"}
	}
	if !c.nc.HeadersSupported() {
		return &fault.Error{What: "the NATS server does not support headers, which carry the ids", Remedy: "set no_header_support to false"}
	}
	return nil
}

// parseVersion reads a version such as "2.10.27". It ignores what follows the third number, as in
// "2.16.0-dev".
func parseVersion(text string) (version [3]int, err error) {
	if _, err = fmt.Sscanf(text, "%d.%d.%d", &version[0], &version[1], &version[2]); err != nil {
		err = fmt.Errorf("parse version %q: %w", text, err)
	}
	return version, err
}

// ErrClosed says that the client library has given up the connection, which it does after a server's error
// that it doesn't know. It never reconnects then: a new Client is needed.
var ErrClosed = errors.New("the connection to NATS is closed")

// Closed reports whether the connection has ended for good. Like Connected, it doesn't ask the library, which
// holds its lock while it connects.
func (c *Client) Closed() bool { return c.closed.Load() != nil }

// Connected reports whether the client is connected now.
func (c *Client) Connected() bool { return c.wire.live.Load() != nil }

// Reconnects returns how often the connection was lost and regained.
func (c *Client) Reconnects() uint64 { return c.reconnects.Load() }

// Close closes the connection for good, and ends all causes silently. It ends an attempt to connect first,
// during which the library holds its locks.
func (c *Client) Close() {
	c.end()
	c.nc.Close()
	for _, cause := range []*repeat.Cause{c.causes.away, c.causes.reported, c.causes.permission, c.causes.publishing, c.causes.unreadable, c.causes.subscriber} {
		cause.Forget()
	}
}

// Backoff has the delays before the retries after a transient error.
var Backoff = backoff.Doubling{First: 100 * time.Millisecond, Max: 5 * time.Second}
