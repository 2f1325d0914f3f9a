//go:build !linux

package sink

func (*socket) limitUnsent() {}

// sent is known on Linux only. Elsewhere everything counts as acknowledged, so a message must get through
// before the connection counts as silent.
func (*socket) sent() (acknowledged uint64, queued int) { return 0, 0 }
