package whole

import (
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// conn is one end of a connection in memory. Nothing blocks a writer, so that virtual time can pass whatever the
// other end does.
type conn struct {
	in, out  *flow
	postgres bool // the server is Postgres, and not NATS
	// greeted says that the server has answered for the first time. Until then, the NATS client library holds a lock
	// while it waits, and no virtual time can pass.
	greeted *atomic.Bool
}

// newConn returns both ends of a connection.
func newConn() (client, server *conn) {
	up, down := newFlow(), newFlow()
	greeted := new(atomic.Bool)
	return &conn{in: down, out: up, greeted: greeted}, &conn{in: up, out: down, greeted: greeted}
}

func (c *conn) Read(p []byte) (int, error)         { return c.in.read(p) }
func (c *conn) Write(p []byte) (int, error)        { return c.out.write(p) }
func (c *conn) LocalAddr() net.Addr                { return &net.UnixAddr{Name: "simulation"} }
func (c *conn) RemoteAddr() net.Addr               { return &net.UnixAddr{Name: "simulation"} }
func (c *conn) SetWriteDeadline(time.Time) error   { return nil }
func (c *conn) SetReadDeadline(at time.Time) error { c.in.deadline(at); return nil }
func (c *conn) SetDeadline(at time.Time) error     { return c.SetReadDeadline(at) }

// Close ends the connection: the other end still reads what was written before.
func (c *conn) Close() error {
	c.in.end(net.ErrClosed, true)
	c.out.end(io.EOF, false)
	return nil
}

// cut breaks the connection for both ends. With late, the other end still gets what this one has written, and
// its answers are lost.
func (c *conn) cut(late bool) {
	c.in.end(syscall.ECONNRESET, true)
	c.out.end(syscall.ECONNRESET, !late)
}

// stall stops what this end writes from arriving, and what it should read, until the time.
func (c *conn) stall(until time.Time) {
	if !c.greeted.Load() {
		return
	}
	c.in.stall(until)
	c.out.stall(until)
}

// flow is one direction of a connection.
type flow struct {
	mu      sync.Mutex // guards the fields below
	changed sync.Cond
	bytes   []byte    // that were written and not read
	err     error     // that the reader gets behind them; nil: the direction is open
	stalled time.Time // until then, the reader gets nothing
	expires time.Time // the reader's deadline; zero: it has none
}

func newFlow() *flow {
	f := &flow{}
	f.changed.L = &f.mu
	return f
}

func (f *flow) write(p []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.err != nil {
		return 0, syscall.EPIPE
	}
	f.bytes = append(f.bytes, p...)
	f.changed.Broadcast()
	return len(p), nil
}

func (f *flow) read(p []byte) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for {
		now := time.Now()
		switch {
		case !f.expires.IsZero() && !now.Before(f.expires):
			return 0, os.ErrDeadlineExceeded
		case now.Before(f.stalled) && f.err != net.ErrClosed:
		case len(f.bytes) > 0:
			n := copy(p, f.bytes)
			f.bytes = f.bytes[n:]
			return n, nil
		case f.err != nil:
			return 0, f.err
		}
		f.changed.Wait()
	}
}

// end ends the direction. With drop, the reader doesn't get what it hasn't read.
func (f *flow) end(why error, drop bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if drop {
		f.bytes, f.stalled = nil, time.Time{}
	}
	if f.err == nil || why == net.ErrClosed {
		f.err = why
	}
	f.changed.Broadcast()
}

func (f *flow) stall(until time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.stalled = until
	f.wakeAt(until)
}

func (f *flow) deadline(at time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.expires = at
	f.wakeAt(at)
}

// wakeAt wakes the reader then. f.mu is held.
func (f *flow) wakeAt(at time.Time) {
	f.changed.Broadcast()
	if wait := time.Until(at); wait > 0 && !at.IsZero() {
		time.AfterFunc(wait, f.changed.Broadcast)
	}
}
