package main

// A proxy that puts a server at a distance. It adds the whole round trip to the server's answers, which takes half as many timers as
// delaying both directions. A path from one server through the client to another server takes equally long either way.

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// readPause follows each read of answers, like the interrupt coalescing of a network card. Without it, a walsender would wake
	// the proxy for every message.
	readPause = 200 * time.Microsecond
	// chunkBytes is the most that one read takes. With readPause, it allows about 1 GB/s.
	chunkBytes = 256 << 10
)

// delayProxy is a running proxy. It has its own process, so that its CPU time is known and the bench's goroutines don't hold it up.
type delayProxy struct {
	process *relay
	address string // host:port for clients
}

// startDelayProxy starts a proxy to the server at target, host:port. Clients can connect at once.
func startDelayProxy(target string, roundTrip time.Duration) (delayProxy, error) {
	program, err := os.Executable()
	if err != nil {
		return delayProxy{}, err
	}
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.ParseIP(loopback)})
	if err != nil {
		return delayProxy{}, err
	}
	defer listener.Close()
	socket, err := listener.File()
	if err != nil {
		return delayProxy{}, err
	}
	defer socket.Close()
	cmd := exec.Command(program, "delay", target, roundTrip.String())
	cmd.Stdin = socket
	cmd.Env = []string{"GOMAXPROCS=1"}
	process, err := startLogged(cmd)
	return delayProxy{process, listener.Addr().String()}, err
}

// runDelayProxy is the proxy's process. Its standard input is the listening socket.
func runDelayProxy(ctx context.Context, target, roundTrip string) error {
	delay, err := time.ParseDuration(roundTrip)
	if err != nil {
		return err
	}
	listener, err := net.FileListener(os.Stdin)
	if err != nil {
		return err
	}
	return serveDelayed(ctx, listener, target, delay)
}

// serveDelayed forwards connections to target. It returns when ctx has ended and all clients have left.
func serveDelayed(ctx context.Context, listener net.Listener, target string, delay time.Duration) error {
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	var links errgroup.Group
	for {
		client, err := listener.Accept()
		if errors.Is(err, net.ErrClosed) {
			return links.Wait()
		}
		if err != nil {
			return err
		}
		links.Go(func() error { return forwardDelayed(client, target, delay) })
	}
}

// chunk is a piece of a server's answers, and the time at which the client gets it.
type chunk struct {
	data []byte
	due  time.Time
}

// forwardDelayed serves one client. A broken connection is not an error: the client reports it.
func forwardDelayed(client net.Conn, target string, delay time.Duration) error {
	defer client.Close()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return err
	}
	// The queue holds the reads of four round trips, so only a client that doesn't read slows the server down.
	answers := make(chan chunk, 4*delay/readPause)
	group, ctx := errgroup.WithContext(context.Background())
	group.Go(func() error {
		_, _ = io.Copy(server, client)
		return server.Close()
	})
	group.Go(func() error {
		defer close(answers)
		return readAnswers(ctx, server, delay, answers)
	})
	group.Go(func() error {
		defer client.Close()
		return deliverAnswers(client, answers)
	})
	return group.Wait()
}

func readAnswers(ctx context.Context, server net.Conn, delay time.Duration, answers chan<- chunk) error {
	timer, err := newPreciseTimer()
	if err != nil {
		return err
	}
	defer timer.close()
	buffer := make([]byte, chunkBytes)
	for {
		n, err := server.Read(buffer)
		if err != nil {
			return nil
		}
		now := time.Now()
		select {
		case answers <- chunk{bytes.Clone(buffer[:n]), now.Add(delay)}:
		case <-ctx.Done():
			return nil
		}
		if err := timer.sleepUntil(now.Add(readPause)); err != nil {
			return err
		}
	}
}

func deliverAnswers(client net.Conn, answers <-chan chunk) error {
	timer, err := newPreciseTimer()
	if err != nil {
		return err
	}
	defer timer.close()
	for answer := range answers {
		if err := timer.sleepUntil(answer.due); err != nil {
			return err
		}
		_, _ = client.Write(answer.data)
	}
	return nil
}
