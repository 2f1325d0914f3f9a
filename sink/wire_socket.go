package sink

import (
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"
)

// socket is a connection that knows what moves on it. It is below TLS.
type socket struct {
	net.Conn
	tcp      *net.TCPConn  // the same, if it is TCP; otherwise nil, and everything counts as acknowledged
	received atomic.Uint64 // bytes that were read
}

func (s *socket) Read(p []byte) (int, error) {
	n, err := s.Conn.Read(p)
	s.received.Add(uint64(n))
	return n, err
}

// newSocket has the kernel drop what is not acknowledged when the connection or the process ends. Otherwise
// it would send that for minutes, and copies would land when nobody expects them any more.
func newSocket(conn net.Conn) *socket {
	s := &socket{Conn: conn}
	if s.tcp, _ = conn.(*net.TCPConn); s.tcp != nil {
		_ = s.tcp.SetLinger(0)
		s.limitUnsent()
	}
	return s
}

// Close ends the connection in order if everything is acknowledged, and otherwise by a reset.
func (s *socket) Close() error {
	if _, queued := s.sent(); queued == 0 && s.tcp != nil {
		_ = s.tcp.SetLinger(-1)
	}
	return s.Conn.Close()
}

// transit follows what is handed over on its way to the server's kernel. It looks at one moment at a time:
// everything that was handed over before next has arrived once the first so many bytes are written, and the
// kernel there has acknowledged what was written by then.
type transit struct {
	handed  uint64    // bytes that were handed over
	written uint64    // those of them that were written, or dropped
	arrived time.Time // everything that was handed over before has arrived

	next    time.Time // the moment that is looked at
	before  uint64    // bytes that were handed over before it
	sent    bool      // these are written
	through uint64    // they have arrived when so many bytes are acknowledged, with those that TLS adds
}

// look returns arrived as it is now.
func (t *transit) look(now time.Time, acknowledged uint64, queued int) time.Time {
	if t.handed == t.written && queued == 0 {
		*t = transit{handed: t.handed, written: t.written, arrived: now, next: now, before: t.handed}
		return now
	}
	if !t.sent && t.written >= t.before {
		t.sent, t.through = true, acknowledged+uint64(queued)
	}
	if t.sent && acknowledged >= t.through {
		t.arrived = t.next
		t.next, t.before, t.sent = now, t.handed, false
	}
	return t.arrived
}

// How many seconds a connection may be without a sign of life. The library sends a ping every 5 s, so
// there is always something that has to move and to be answered.
const (
	unansweredLimit = 10 // everything arrives, and nothing comes back
	stillLimit      = 15 // nothing moves: longer, since TCP repeats what was lost ever more rarely
)

// errDead says that a connection gave no sign of life.
var errDead = errors.New("the connection is dead")

// pulse counts the seconds without a sign of life. It counts, and reads no clock, so that a process that was
// stopped itself doesn't blame the connection.
type pulse struct {
	received, acknowledged uint64
	arrived                time.Time
	unanswered, still      int
}

// beat is called every second with what the connection shows. The error says that the connection is dead.
// One on which bytes move lives, however long a message takes.
func (p *pulse) beat(received, acknowledged uint64, arrived time.Time) error {
	if received != p.received {
		p.unanswered, p.still = 0, 0
	} else {
		p.still++
		if acknowledged != p.acknowledged {
			p.still = 0
		}
		if arrived.After(p.arrived) {
			p.unanswered++
		}
	}
	p.received, p.acknowledged, p.arrived = received, acknowledged, arrived
	switch {
	case p.unanswered >= unansweredLimit:
		return fmt.Errorf("%w: the server has not answered for %d s", errDead, unansweredLimit)
	case p.still >= stillLimit:
		return fmt.Errorf("%w: nothing has got through to the server for %d s", errDead, stillLimit)
	}
	return nil
}
