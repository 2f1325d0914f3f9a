package main

import (
	"bytes"
	"crypto/rand"
	"io"
	"net"
	"sync"
	"testing"
	"time"
)

// The proxy delays the first byte, and passes many chunks unchanged without a round trip for each.
func TestDelayProxy(t *testing.T) {
	t.Parallel()
	const (
		delay  = 200 * time.Millisecond
		chunks = 64
	)
	sent := make([]byte, chunks*chunkBytes)
	_, _ = rand.Read(sent)
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	server := listenOnLoopback(t)
	running.Go(func() {
		if conn, err := server.Accept(); err == nil {
			_, _ = conn.Write(sent)
			_ = conn.Close()
		}
	})
	proxy := listenOnLoopback(t)
	running.Go(func() {
		if err := serveDelayed(t.Context(), proxy, server.Addr().String(), delay); err != nil {
			t.Error(err)
		}
	})

	began := time.Now()
	client, err := net.Dial("tcp", proxy.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var got bytes.Buffer
	if _, err := io.CopyN(&got, client, 1); err != nil || time.Since(began) < delay {
		t.Errorf("the first byte took %s: %v", time.Since(began), err)
	}
	if _, err := io.Copy(&got, client); err != nil || !bytes.Equal(got.Bytes(), sent) {
		t.Errorf("got %d bytes that differ from the %d sent: %v", got.Len(), len(sent), err)
	}
	if took := time.Since(began); took >= chunks*delay {
		t.Errorf("%d chunks took %s", chunks, took)
	}
}

func listenOnLoopback(t *testing.T) net.Listener {
	t.Helper()
	listener, err := net.Listen("tcp", loopback+":0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	return listener
}
