package pace

import "errors"

// ErrLost says that the kernel has given up the connection. A reader would find that out by itself, but
// only when it reads.
var ErrLost = errors.New("the connection is broken")

const (
	// leastRoom makes the kernel take its least for the receive buffer, about 2 KiB.
	leastRoom = 1

	// mostHeld bounds what is held for the reader, in bytes. It also applies within one relief,
	// since the sender keeps refilling the receive buffer.
	mostHeld = 64 << 20

	// patience is how much is held before the receive buffer is made small: what comes within half a minute over
	// loopback. Linux 6.18 was seen to keep the window closed for good behind a buffer that had been small, so a
	// short wait must do without.
	patience = 8 << 20
)

// counters is what the kernel has counted for a connection.
type counters struct {
	segments       uint32 // segments with data that arrived, whether they were kept or dropped
	taken          uint64 // bytes that arrived and were kept
	unacknowledged bool   // something that was written isn't acknowledged yet
}

// starved reports whether the kernel drops what arrives: segments arrive and nothing is kept, or what was
// written stays unacknowledged from one look to the next.
func (now counters) starved(before counters) bool {
	return now.segments != before.segments && now.taken == before.taken || now.unacknowledged && before.unacknowledged
}

// relief is what Relieve has to remember of a connection. Conn.mu guards it.
type relief struct {
	kernel *kernel  // nil: the connection isn't TCP, or the system isn't Linux
	reads  uint64   // how often the reader has read from the socket
	looked uint64   // reads at the last look: if it hasn't changed since, the reader is blocked
	seen   counters // the counters at the last look
	held   []byte   // what was read in place of the reader, which gets it next
	room   int      // the size of the receive buffer before it was made small; 0: it wasn't
}

// deafness is what Relieve has seen since the reader waits for the socket. Only the goroutine that calls Relieve uses it.
type deafness struct {
	seen    counters
	refused int // looks at which segments had come and nothing was kept, since something was
}

// mostRefused is how often that can be: a segment may come twice.
const mostRefused = 2

// look returns ErrLost if the kernel refuses what the other side sends although its buffer is empty.
func (d *deafness) look(k *kernel) error {
	now, err := k.counters()
	switch before := d.seen; {
	case err != nil:
		return err
	case now.taken != before.taken:
		d.refused = 0
	case now.segments != before.segments:
		d.refused++
	}
	if d.seen = now; d.refused > mostRefused {
		return ErrLost
	}
	return nil
}

// Relieve keeps the other side's acknowledgements coming while the reader is busy with
// what it has read, for however long. It is called at intervals of about half a second,
// from any goroutine but the reader's. ErrLost says that the connection is no more.
//
// What is not read stays in the receive buffer. Linux bounds that by what the segments
// take in memory, which for small ones is many times their bytes. So the buffer can be
// full before the window that the other side was offered has come. Then Linux drops whole
// segments, and with them the acknowledgements that they carry, and it takes none that
// lies beyond the window, which it has shrunk (tcp_validate_incoming and tcp_data_queue
// in net/ipv4/tcp_input.c; seen in 6.18 as TcpExtTCPRcvQDrop and TcpExtBeyondWindow).
// What was written to the walsender arrives, but the acknowledgement does not come back;
// the kernel sends the same again, ever more rarely, and nothing behind it. The walsender
// hears nothing for wal_sender_timeout, and ends.
//
// No size of the buffer prevents that (tried: the smallest, larger ones, one that grows
// by itself, TCP_WINDOW_CLAMP, also over Ethernet). Where segments come and nothing is
// taken, what waits is read in the reader's place and held for it, and the buffer is made
// so small that next to nothing is offered. That is repeated until what comes fills the
// window that was offered. The other side then knows that the window is closed, and sends
// on as soon as it opens.
func (c *Conn) Relieve() error {
	if c.relief.kernel == nil {
		return nil
	}
	if !c.mu.TryLock() { // the reader reads
		return c.deaf.look(c.relief.kernel)
	}
	defer c.mu.Unlock()
	c.deaf = deafness{}
	return c.relief.look()
}

// look relieves the connection if the reader is blocked and the kernel drops what arrives.
func (r *relief) look() error {
	now, err := r.kernel.counters()
	if err != nil {
		return err
	}
	before, blocked := r.seen, r.looked == r.reads
	r.seen, r.looked = now, r.reads
	if !blocked || !now.starved(before) || len(r.held) >= mostHeld {
		return nil
	}
	if r.room == 0 && len(r.held) >= patience {
		r.room = r.kernel.room()
		r.kernel.setRoom(leastRoom, false)
	}
	r.held = r.kernel.drain(r.held)
	return nil
}

// release returns what was held for the reader; nil: nothing was. It gives the receive buffer its old size
// back; free says that it may grow by itself.
func (r *relief) release(free bool) (held []byte) {
	r.reads++
	if r.room != 0 {
		r.kernel.setRoom(r.room, free)
		r.room = 0
	}
	held, r.held = r.held, nil
	return held
}
