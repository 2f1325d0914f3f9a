package pgserver

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
)

// Ports below those that the OS gives to outgoing connections (Linux: from
// 32768 on), so that a server that is down finds its port still free.
const firstPort, endPort = 15000, 32000

// reserved are sockets on the ports that FreePort has given, but of UDP: other processes see by them that a port is taken
// also while its server is down.
var reserved struct {
	sync.Mutex
	sockets []net.PacketConn
}

// FreePort returns a TCP port that is free on 127.0.0.1. As long as this process runs, no process gets it
// again from FreePort.
func FreePort() (int, error) {
	for range 1000 {
		port := firstPort + rand.IntN(endPort-firstPort)
		if reserve(fmt.Sprintf("127.0.0.1:%d", port)) {
			return port, nil
		}
	}
	return 0, errors.New("no free TCP port on 127.0.0.1")
}

func reserve(address string) bool {
	socket, err := net.ListenPacket("udp", address)
	if err != nil {
		return false
	}
	if IsListening(address) {
		_ = socket.Close()
		return false
	}
	reserved.Lock()
	defer reserved.Unlock()
	reserved.sockets = append(reserved.sockets, socket)
	return true
}

// IsListening reports whether a TCP address accepts connections. It doesn't try to listen there itself: a process
// that is being started holds copies of its parent's sockets until its exec, so a closed listener can keep its port.
func IsListening(address string) bool {
	conn, err := net.Dial("tcp", address)
	if err == nil {
		_ = conn.Close()
	}
	return !errors.Is(err, syscall.ECONNREFUSED)
}
