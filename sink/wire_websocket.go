package sink

// A WebSocket carries the same bytes in the same order as a TCP connection, so the ordering guarantees still hold. The relay's
// own connection layer (the `wire` type) handles both WebSocket and TLS. The NATS client library sees only a plain connection.

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"

	"github.com/coder/websocket"
)

// websocketPorts maps each WebSocket scheme to its default port.
var websocketPorts = map[string]string{"ws": "80", "wss": "443"}

// websockets are the configured servers that are reached by WebSocket.
type websockets []*url.URL

func findWebsockets(servers []string) (found websockets) {
	for _, u := range parseServers(servers) {
		if websocketPorts[u.Scheme] != "" {
			found = append(found, u)
		}
	}
	return found
}

// find returns the WebSocket URL for a server's address, or nil if no WebSocket is configured. The cluster can announce servers
// that aren't in the configuration. Those get the scheme and path of the first configured URL.
func (s websockets) find(address string) *url.URL {
	if len(s) == 0 {
		return nil
	}
	if i := slices.IndexFunc(s, func(u *url.URL) bool { return addressOf(u) == address }); i >= 0 {
		return &url.URL{Scheme: s[i].Scheme, Host: s[i].Host, Path: s[i].Path}
	}
	return &url.URL{Scheme: s[0].Scheme, Host: address, Path: s[0].Path}
}

// upgrade turns the connection into a WebSocket. TLS, if any, comes first.
func (w *wire) upgrade(c *wireConn, address string, endpoint *url.URL) error {
	if w.secure || endpoint.Scheme == "wss" {
		if err := w.handshake(c, address); err != nil {
			return err
		}
	}
	conn := c.Conn
	dialed := func(context.Context, string, string) (net.Conn, error) { return conn, nil }
	client := &http.Client{Transport: &http.Transport{DialContext: dialed, DialTLSContext: dialed},
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	ws, _, err := websocket.Dial(c.life, endpoint.String(), &websocket.DialOptions{HTTPClient: client}) //nolint:bodyclose // the library owns the body
	if err != nil {
		return fmt.Errorf("open a WebSocket (is this the port of the server's websocket block?): %w", err)
	}
	context.AfterFunc(c.life, func() { _ = ws.CloseNow() })
	c.Conn = websocket.NetConn(c.life, ws, websocket.MessageBinary)
	c.info = c.Conn
	return nil
}
