package sink

import (
	"context"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/event"
)

// maxPayload returns how large a message the server takes, in bytes, as far as is known.
func (c *Client) maxPayload() int {
	if conn := c.wire.live.Load(); conn != nil {
		if asked := conn.maxPayload.Load(); asked != 0 {
			return int(asked)
		}
	}
	return int(c.nc.MaxPayload())
}

// LargestEvent returns the size up to which an event is worth reading: a larger one can be neither published nor kept when it is
// parked. Safe for concurrent use.
func (ch *Chain) LargestEvent() int { return max(event.MaxKept, ch.client.maxPayload()) }

// askMaxPayload asks the server how large a message it takes now. The server says so only to a new connection: if
// its configuration was loaded again, or the account's limits were changed, the others hear nothing. If there can't
// be another connection, what is known stays.
//
// Source: nats-server, server/reload.go (maxPayloadOption), server/client.go (applyAccountLimits).
func (c *Client) askMaxPayload(ctx context.Context) {
	conn := c.wire.live.Load()
	if conn == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, dialWait)
	defer cancel()
	options := append([]nats.Option{nats.Name("outbox-relay limits"), nats.NoReconnect(), nats.CustomInboxPrefix(c.config.InboxPrefix),
		nats.SetCustomDialer(newWire(ctx, c.wire.dialer, c.config.Servers, c.config.TLS)), nats.SkipHostLookup(),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})}, c.auth...)
	server, err := parseServer(c.nc.ConnectedUrl()) // it has the credentials
	if err != nil {
		return
	}
	server.Host = conn.address
	nc, err := nats.Connect(joinLibraryURLs(server.String()), options...)
	if err != nil {
		return
	}
	defer nc.Close()
	// The limit of the account comes behind the answer to the first ping, and so before that to the next one.
	if err := nc.FlushWithContext(ctx); err == nil {
		conn.maxPayload.Store(nc.MaxPayload())
	}
}
