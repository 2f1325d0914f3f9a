// Package pace reads from the connection to a walsender in a way that doesn't slow the walsender down.
// pace.go decides when to read; relief.go keeps the connection alive while nobody reads. Only Linux has the
// system calls for the latter; elsewhere it does nothing.
package pace

import (
	"crypto/tls"
	"net"
	"sync"
	"time"
)

const (
	readBuffer = 1 << 20              // bytes that one read takes at most
	window     = 2 * time.Millisecond // over which the load is measured
	busyRate   = 1 << 20              // bytes per second that count as load: about 2,000 small transactions
	deepRate   = 8 << 20              // bytes per second that count as a backlog

	// How long bytes may pile up: loadPause under load, and up to longPause with a
	// backlog, where nobody waits for one event.
	loadPause = 400 * time.Microsecond
	longPause = 10 * time.Millisecond

	// A read of less than drained bytes has found little more than what came while it
	// was made; what waited before came in reads of about receiveBuffer.
	drained = 16 << 10

	// With a buffer of 16 KiB the sender's kernel waits for room that never comes, with
	// 32 KiB it does so at moments (tried).
	receiveBuffer = 64 << 10
)

// Conn is a connection to a walsender. It buffers reads. Under load, and only then, it waits a little
// before it reads again. A reader that always waits on the socket makes the walsender wake it for every
// message, which halves the walsender's rate.
//
// A reader whose receive buffer always has room costs the walsender something, too: each message goes
// through TCP by itself. If there is no room, it is only appended to what waits already. So with a backlog
// within one machine, Conn leaves the buffer full for a while, and then reads everything that has gathered.
// CONTRIBUTING.md has the figures.
//
// It belongs below TLS, which reads one message of the walsender at a time.
type Conn struct {
	net.Conn
	Idle func() // called before each read from the socket that may wait; to be set while nobody reads

	near   bool   // the connection is within this machine, and its receive buffer has a fixed size
	buf    []byte // what the socket is read into
	unread []byte // what was read and not returned yet; in buf, or in what relief held
	// sinceIdle counts the bytes that were read since the last call of Idle.
	sinceIdle int

	mu     sync.Mutex // held during a read from the socket; guards relief
	relief relief     // what was read while the reader was blocked
	deaf   deafness   // whether the kernel still takes what comes while the reader waits

	busy   bool          // there is load: wait before a read
	deep   bool          // there is a backlog: wait longer, and then read until everything is read
	more   bool          // the last read has left something: don't wait
	pause  time.Duration // before the next read, if busy
	since  time.Time     // when the present window of the measurement began
	gained int           // bytes that were read in it
}

// NewConn returns a Conn over a connection that was just opened. Within this machine it fixes the size of
// the receive buffer, which otherwise grows until it is never full. Over a network the buffer has to hold
// what is under way, and stays as it is.
func NewConn(conn net.Conn) *Conn {
	near := isNear(conn)
	if tcp, ok := conn.(*net.TCPConn); ok && near {
		_ = tcp.SetReadBuffer(receiveBuffer) // without it, it is slower
	}
	return &Conn{Conn: conn, Idle: func() {}, near: near, buf: make([]byte, readBuffer), relief: relief{kernel: kernelOf(conn)}, pause: loadPause}
}

// Below returns the Conn that conn is, or that is below its TLS. It panics if there is none.
func Below(conn net.Conn) *Conn {
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	return conn.(*Conn)
}

// isNear reports whether the connection is TCP within this machine. A Unix socket doesn't count: it blocks
// its sender after 100 to 300 messages (tried), so it must not be left alone.
func isNear(conn net.Conn) bool {
	address, ok := conn.RemoteAddr().(*net.TCPAddr)
	return ok && address.IP.IsLoopback()
}

// Read returns what is buffered; otherwise it waits for one read from the socket.
func (c *Conn) Read(dst []byte) (int, error) {
	if len(c.unread) == 0 {
		if err := c.fill(); err != nil {
			return 0, err
		}
	}
	n := copy(dst, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

// fill reads from the socket, or takes what was read in its place while the reader was blocked.
func (c *Conn) fill() error {
	if !c.continuesAtOnce() {
		c.sinceIdle = 0
		c.Idle()
		if c.busy && !c.more {
			Nap(c.pause)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unread = c.relief.release(!c.near); len(c.unread) > 0 {
		return nil
	}
	n, err := c.Conn.Read(c.buf)
	c.unread = c.buf[:n]
	c.sinceIdle += n
	c.measure(n, time.Now())
	c.adapt(n)
	if n > 0 {
		return nil
	}
	return err
}

// continuesAtOnce reports whether more of a backlog has arrived already. A small receive buffer cuts a backlog into many reads, and
// Idle can cost a round trip for each.
func (c *Conn) continuesAtOnce() bool {
	kernel := c.relief.kernel
	return c.sinceIdle >= drained && c.sinceIdle < readBuffer && kernel != nil && kernel.countUnread() >= drained
}

// measure decides once per window whether there is load, and whether there is a backlog.
func (c *Conn) measure(n int, now time.Time) {
	c.gained += n
	elapsed := now.Sub(c.since)
	if elapsed < window {
		return
	}
	c.busy = float64(c.gained) > busyRate*elapsed.Seconds()
	c.deep = c.near && float64(c.gained) > deepRate*elapsed.Seconds()
	c.since, c.gained = now, 0
}

// adapt sets the pause after a read of n bytes. With a backlog it doubles whenever everything was read. So
// what follows a mere burst doesn't wait for long.
func (c *Conn) adapt(n int) {
	c.more = c.deep && n >= drained
	switch {
	case !c.deep:
		c.pause = loadPause
	case !c.more:
		c.pause = min(2*c.pause, longPause)
	}
}
