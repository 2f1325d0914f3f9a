package sink

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	writeSize = 64 << 10 // publishes wait for a flush only until they have so many bytes
	keepOut   = 1 << 20  // a larger buffer is given back after it was written
)

// wireConn is one connection. The library reads from it. The library and the chain hand it whole protocol
// messages, and one goroutine writes them in that order. So nobody holds a lock while a slow link takes
// its time, and an answer proves that the server has read all that was handed over before the question.
//
// It has no deadlines: it ends when it shows no sign of life, see pulse.
type wireConn struct {
	net.Conn                         // the socket, or TLS or a WebSocket over it
	secured  *tls.Conn               // nil: there is no TLS
	socket   *socket                 // the connection below TLS
	info     io.Reader               // what the library reads: INFO, which was read already, and then the connection
	life     context.Context         // ends with the connection; its cause says why
	end      context.CancelCauseFunc // ends it
	opened   func() bool             // says that the connection no longer ends with its wire: the library closes it

	// address is the server's host and port. It differs from the library's ConnectedUrl if it came from wire.detours.
	address string
	// serverID is from the server's greeting. It is empty on a WebSocket.
	serverID    string
	dialedAt    time.Time
	isClustered atomic.Bool
	health      serverHealth

	maxPayload atomic.Int64 // the server's, as it said later than in its INFO; 0: it wasn't asked

	ready chan struct{} // receives when something is to be written; has room for one
	taken chan struct{} // receives when a write has begun; has room for one

	mu      sync.Mutex // guards the fields below; nobody waits for the link while holding it
	out     []byte     // whole protocol messages that wait to be written
	due     bool       // they are to be written now
	transit transit    // what is on its way
}

// newWireConn returns a connection that ends with life until it is opened.
func newWireConn(life context.Context, conn net.Conn) *wireConn {
	c := &wireConn{socket: newSocket(conn), dialedAt: time.Now(), ready: make(chan struct{}, 1), taken: make(chan struct{}, 1)}
	c.Conn = c.socket
	c.transit.look(time.Now(), 0, 0)
	c.life, c.end = context.WithCancelCause(context.WithoutCancel(life))
	c.opened = context.AfterFunc(life, func() { c.fail(context.Cause(life)) })
	go c.watch()
	return c
}

// fail ends the connection, even while a write is under way. The library notices it, since its read fails.
func (c *wireConn) fail(why error) {
	c.arrived() // for late and took
	c.end(why)
	_ = c.socket.Close()
}

// Close ends the connection.
func (c *wireConn) Close() error {
	c.fail(net.ErrClosed)
	return nil
}

// explain returns why the connection has ended instead of an error that follows from it.
func (c *wireConn) explain(err error) error {
	if why := context.Cause(c.life); err != nil && why != nil {
		return why
	}
	return err
}

// watch ends the connection when it is dead.
func (c *wireConn) watch() {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	defer c.opened()
	var p pulse
	for {
		select {
		case <-c.life.Done():
			return
		case <-tick.C:
			acknowledged, _ := c.socket.sent()
			if err := p.beat(c.socket.received.Load(), acknowledged, c.arrived()); err != nil {
				c.fail(err)
			}
		}
	}
}

// arrived returns a time before which everything that was handed over has arrived at the server, or is lost.
func (c *wireConn) arrived() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.life.Err() != nil {
		return time.Now()
	}
	acknowledged, queued := c.socket.sent()
	return c.transit.look(time.Now(), acknowledged, queued)
}

// took reports whether the server has taken everything that was handed over before that time.
func (c *wireConn) took(before time.Time) bool {
	c.arrived()
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.transit.arrived.Before(before)
}

// late returns for how long something was on its way when the connection ended.
func (c *wireConn) late() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.transit.arrived)
}

// Read returns INFO first, and then what the connection brings.
func (c *wireConn) Read(p []byte) (int, error) {
	n, err := c.info.Read(p)
	return n, c.explain(err)
}

// Write takes what the library has to say. It has the publishes before that written, too.
func (c *wireConn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.life.Err() != nil {
		return 0, context.Cause(c.life)
	}
	c.out = append(c.out, p...)
	c.transit.handed += uint64(len(p))
	c.writeNow()
	return len(p), nil
}

// SetDeadline does nothing, like the other two: the library's deadlines are for fast links.
func (c *wireConn) SetDeadline(time.Time) error      { return nil }
func (c *wireConn) SetReadDeadline(time.Time) error  { return nil }
func (c *wireConn) SetWriteDeadline(time.Time) error { return nil }

// publish appends a message to those that wait. If they have gathered to writeSize, it waits until the writer has taken
// them, or ctx ends: otherwise they could gather to a buffer that is too large to be kept.
func (c *wireConn) publish(ctx context.Context, appendMessage func([]byte) []byte) error {
	c.mu.Lock()
	before := len(c.out)
	c.out = appendMessage(c.out)
	c.transit.handed += uint64(len(c.out) - before)
	full := len(c.out) >= writeSize
	if full {
		c.writeNow()
	}
	for full && ctx.Err() == nil && c.life.Err() == nil {
		c.mu.Unlock()
		select {
		case <-c.taken:
		case <-ctx.Done():
		case <-c.life.Done():
		}
		c.mu.Lock()
		full = len(c.out) >= writeSize
	}
	c.mu.Unlock()
	return context.Cause(c.life)
}

// flush has everything written that waits.
func (c *wireConn) flush() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.out) > 0 {
		c.writeNow()
	}
}

// discard drops what waits for a flush.
func (c *wireConn) discard() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.due {
		c.transit.written += uint64(len(c.out))
		c.out = c.out[:0]
	}
}

// writeNow wakes the writer. c.mu is held.
func (c *wireConn) writeNow() {
	c.due = true
	wake(c.ready)
}

// write writes what waits, whenever it is due, until the connection ends.
func (c *wireConn) write() {
	var p []byte
	for {
		select {
		case <-c.life.Done():
			return
		case <-c.ready:
		}
		for p = c.take(p); len(p) > 0; p = c.take(p) {
			if _, err := c.Conn.Write(p); err != nil {
				c.fail(err)
				return
			}
		}
	}
}

// take returns what is to be written next. It gets what was written before, whose buffer is used again.
func (c *wireConn) take(written []byte) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.transit.written += uint64(len(written))
	if cap(written) > keepOut {
		written = nil
	}
	if !c.due {
		return written[:0]
	}
	next := c.out
	c.out, c.due = written[:0], false
	wake(c.taken)
	return next
}
