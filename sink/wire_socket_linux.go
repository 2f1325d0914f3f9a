package sink

import "golang.org/x/sys/unix"

// unsentLimit is how many bytes the kernel takes before it sends them. What it can't send yet waits here
// instead, so that little is on its way on a slow link.
const unsentLimit = 32 << 10

// limitUnsent applies unsentLimit. A kernel that refuses it takes more.
func (s *socket) limitUnsent() {
	s.control(func(fd int) { _ = unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, unsentLimit) })
}

// sent returns how many bytes the other end's kernel has acknowledged, and how many it hasn't yet. Both are
// 0 once the connection is closed.
func (s *socket) sent() (acknowledged uint64, queued int) {
	s.control(func(fd int) {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err != nil {
			return
		}
		acknowledged = info.Bytes_acked
		queued, _ = unix.IoctlGetInt(fd, unix.TIOCOUTQ)
	})
	return acknowledged, queued
}

func (s *socket) control(do func(fd int)) {
	if s.tcp == nil {
		return
	}
	if raw, err := s.tcp.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { do(int(fd)) })
	}
}
