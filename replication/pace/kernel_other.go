//go:build !linux

package pace

import "net"

// kernel is Linux's: elsewhere nothing is relieved.
type kernel struct{}

func kernelOf(net.Conn) *kernel { return nil }

func (*kernel) counters() (counters, error) { return counters{}, nil }
func (*kernel) countUnread() int            { return 0 }
func (*kernel) drain(to []byte) []byte      { return to }
func (*kernel) room() int                   { return 0 }
func (*kernel) setRoom(int, bool)           {}
