package sink

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/streamview"
)

// Content is a reading of the messages that the stream lacks, together with evidence of whether its server has restarted.
type Content struct {
	Stream streamview.Content
	// Process is the id of the server's process, which changes with each start. A client learns only the id of the server that it is
	// connected to. So Process is empty if the stream is on another one, or in a cluster.
	Process string
	// Route changes with each reconnect, and whenever the stream gets a new leader. If Process is empty, only this hints at a restart.
	Route string
}

// ReadContent reads the configured stream. previous is the last reading, or the zero value. It saves requests while nothing changes.
func (c *Client) ReadContent(ctx context.Context, previous Content) (Content, error) {
	view := c.View()
	conn := c.wire.dialed.Load()
	server := c.nc.ConnectedServerId()
	stream, err := view.ReadContent(ctx, previous.Stream.Holes)
	if err != nil {
		return Content{}, err
	}
	content := Content{Stream: stream, Route: fmt.Sprint(server, " ", c.Reconnects())}
	if cluster := stream.Info.Cluster; cluster != nil {
		content.Route += fmt.Sprint(" ", cluster.Leader, " ", cluster.LeaderSince)
	}
	if view.IsOnConnectedServer(stream.Info) {
		content.Process = server
	}
	if server == "" || conn != c.wire.dialed.Load() {
		return Content{}, fmt.Errorf("read stream %s: %w", view.Name, nats.ErrDisconnected)
	}
	if content.Route != previous.Route && !previous.Stream.Holes.IsEmpty() { // a restart may have moved the holes
		return c.ReadContent(ctx, Content{})
	}
	return content, nil
}

// MaxAge returns the stream's age limit as it was last read, or 0 if it has none.
func (c *Client) MaxAge() time.Duration {
	if config := c.lastConfig.Load(); config != nil {
		return config.MaxAge
	}
	return 0
}
