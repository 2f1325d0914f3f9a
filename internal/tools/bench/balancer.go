package main

import (
	"io"
	"net"
	"strings"
	"sync"
)

// balancer passes each connection to the first of its servers that accepts it. So a trial knows which server a relay uses.
type balancer struct {
	listener net.Listener
	// mu guards clients.
	mu      sync.Mutex
	clients []net.Conn
}

// startBalancer takes the URLs of NATS servers. The caller must call close.
func startBalancer(urls []string) (*balancer, error) {
	listener, err := net.Listen("tcp", loopback+":0")
	if err != nil {
		return nil, err
	}
	b := &balancer{listener: listener}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go b.serve(client, urls)
		}
	}()
	return b, nil
}

func (b *balancer) serve(client net.Conn, urls []string) {
	defer client.Close()
	b.mu.Lock()
	b.clients = append(b.clients, client)
	b.mu.Unlock()
	for _, url := range urls {
		server, err := net.Dial("tcp", strings.TrimPrefix(url, "nats://"))
		if err != nil {
			continue
		}
		go func() {
			defer server.Close()
			_, _ = io.Copy(server, client)
		}()
		_, _ = io.Copy(client, server)
		return
	}
}

func (b *balancer) url() string { return "nats://" + b.listener.Addr().String() }

// cutConnections makes the clients connect again.
func (b *balancer) cutConnections() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, client := range b.clients {
		_ = client.Close()
	}
	b.clients = nil
}

func (b *balancer) close() {
	_ = b.listener.Close()
	b.cutConnections()
}
