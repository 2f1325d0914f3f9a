package pace

import (
	"errors"
	"net"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	tcpClose   = 7        // TCP_CLOSE: after a reset, or because nothing was acknowledged in time
	bufferLock = 72       // SO_BUF_LOCK, from Linux 5.14 on
	oneDrain   = 64 << 10 // bytes that one system call reads at most
)

// kernel gives access to what the kernel knows about a TCP connection. Its methods may be called while
// another goroutine reads from the connection.
type kernel struct{ raw syscall.RawConn }

// kernelOf returns nil if the connection isn't TCP.
func kernelOf(conn net.Conn) *kernel {
	tcp, ok := conn.(*net.TCPConn)
	if !ok {
		return nil
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nil
	}
	return &kernel{raw}
}

// control calls do with the socket. It returns the error of do, or that the connection is closed.
func (k *kernel) control(do func(fd int) error) (err error) {
	return errors.Join(k.raw.Control(func(fd uintptr) { err = do(int(fd)) }), err)
}

// counters reads what has arrived and what has left. ErrLost says that the kernel has given up the
// connection.
func (k *kernel) counters() (now counters, err error) {
	err = k.control(func(fd int) error {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return err
		}
		if info.State == tcpClose {
			return ErrLost
		}
		left, err := unix.IoctlGetInt(fd, unix.TIOCOUTQ)
		now = counters{segments: info.Data_segs_in, taken: info.Bytes_received, unacknowledged: left > 0}
		return err
	})
	return now, err
}

// countUnread returns how many bytes wait in the receive buffer, or 0 after an error.
func (k *kernel) countUnread() (bytes int) {
	_ = k.control(func(fd int) (err error) {
		bytes, err = unix.IoctlGetInt(fd, unix.TIOCINQ)
		return err
	})
	return bytes
}

// drain appends to the slice until the receive buffer is empty, or the slice has reached mostHeld bytes. It ignores errors:
// the next reader of the connection finds them again.
func (k *kernel) drain(to []byte) []byte {
	_ = k.control(func(fd int) error {
		for len(to) < mostHeld {
			to = slices.Grow(to, oneDrain)
			n, err := unix.Read(fd, to[len(to):len(to)+oneDrain])
			if n <= 0 || err != nil {
				return err
			}
			to = to[:len(to)+n]
		}
		return nil
	})
	return to
}

// room returns the size of the receive buffer, as setRoom takes it.
func (k *kernel) room() (bytes int) {
	_ = k.control(func(fd int) (err error) {
		bytes, err = unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF)
		return err
	})
	return bytes / 2 // Linux doubles what is asked for; see socket(7)
}

// setRoom sets the size of the receive buffer. With free it may grow again by itself, as a buffer does
// whose size nobody has set.
func (k *kernel) setRoom(bytes int, free bool) {
	_ = k.control(func(fd int) error {
		err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, bytes)
		if free {
			err = errors.Join(err, unix.SetsockoptInt(fd, unix.SOL_SOCKET, bufferLock, 0))
		}
		return err
	})
}
