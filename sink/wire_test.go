package sink

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// listen serves each connection to the URL that it returns, by its number.
func listen(t *testing.T, serve func(n int, client net.Conn)) (url string) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for n := 0; ; n++ {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			t.Cleanup(func() { client.Close() })
			serving.Go(func() { serve(n, client) })
		}
	})
	t.Cleanup(serving.Wait)
	t.Cleanup(func() { listener.Close() })
	return "nats://" + listener.Addr().String()
}

// through connects a client with the server, and calls said with each piece that one of them has written
// before it passes. false ends both connections.
func through(server *testenv.NATSServer, client net.Conn, said func(fromClient bool, p []byte) bool) {
	defer client.Close()
	behind, err := net.Dial("tcp", strings.TrimPrefix(server.URL(), "nats://"))
	if err != nil {
		return
	}
	copying := func(from, to net.Conn) {
		defer behind.Close()
		defer client.Close()
		buf := make([]byte, 32<<10)
		for {
			n, err := from.Read(buf)
			if err != nil || !said(from == client, buf[:n]) {
				return
			}
			if _, err := to.Write(buf[:n]); err != nil {
				return
			}
		}
	}
	go copying(client, behind)
	copying(behind, client)
}

// slowLog takes its time for the first line that says that the connection is lost.
type slowLog struct {
	slog.Handler
	began, end chan struct{}
	once       *sync.Once
}

func (l slowLog) Enabled(context.Context, slog.Level) bool { return true }

func (l slowLog) Handle(_ context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "connection to NATS lost") {
		l.once.Do(func() { close(l.began); <-l.end })
	}
	return nil
}

// The library's handlers run late: here, that a second connection was made is reported when it is lost
// again, and a third one waits for the server's answer to CONNECT. Nothing may be published on that one yet.
func TestNothingIsPublishedBeforeConnect(t *testing.T) {
	t.Parallel()
	server := testenv.NATS(t, testenv.NATSOptions{})
	lose, third, answer := make(chan struct{}), make(chan struct{}), make(chan struct{})
	var connecting sync.Once
	url := listen(t, func(n int, client net.Conn) {
		if n == 0 {
			go func() { <-lose; client.Close() }()
		}
		pings := 0
		through(server, client, func(fromClient bool, p []byte) bool {
			switch {
			case fromClient:
				pings += bytes.Count(p, []byte("PING\r\n"))
				return n != 1 || pings < 2 // the second one comes when all is done to reconnect
			case n == 2 && bytes.HasPrefix(p, []byte("PONG")):
				connecting.Do(func() { close(third) })
				<-answer
			}
			return true
		})
	})
	log := slowLog{slog.DiscardHandler, make(chan struct{}), make(chan struct{}), &sync.Once{}}
	client, err := Connect(t.Context(), Config{Servers: []string{url}, InboxPrefix: "_INBOX_outbox"}, slog.New(log))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	close(lose)
	<-log.began
	<-third
	close(log.end)
	for range 500 {
		if client.wire.live.Load() != nil {
			t.Error("publishes may be written before the server has accepted the connection")
			break
		}
		time.Sleep(time.Millisecond) // for the handler that is late
	}
	close(answer)
	testenv.Eventually(t, "a connection to publish on", func() bool { return client.wire.live.Load() != nil })
}

// A server that never comes to the end of its INFO costs no memory.
func TestEndlessInfo(t *testing.T) {
	t.Parallel()
	var sent atomic.Int64
	ended := make(chan struct{})
	var once sync.Once
	url := listen(t, func(_ int, client net.Conn) {
		defer once.Do(func() { close(ended) })
		defer client.Close()
		_, _ = io.WriteString(client, "INFO {")
		for junk := bytes.Repeat([]byte(" "), 64<<10); sent.Load() < 64<<20; {
			n, err := client.Write(junk)
			sent.Add(int64(n))
			if err != nil {
				return
			}
		}
	})
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-ended; cancel() }()
	if _, err := Connect(ctx, Config{Servers: []string{url}, InboxPrefix: "_INBOX_outbox"}, slog.New(slog.DiscardHandler)); err == nil {
		t.Error("it is connected")
	}
	if n := sent.Load(); n >= 64<<20 {
		t.Errorf("it has read %d bytes of an INFO", n)
	}
}

// Close ends an attempt to connect to a server that takes for ever to say its INFO.
func TestCloseWhileConnecting(t *testing.T) {
	t.Parallel()
	server := testenv.NATS(t, testenv.NATSOptions{})
	lose, second := make(chan struct{}), make(chan struct{})
	url := listen(t, func(n int, client net.Conn) {
		if n == 0 {
			go func() { <-lose; client.Close() }()
			through(server, client, func(bool, []byte) bool { return true })
			return
		}
		if n == 1 {
			close(second)
		}
		for {
			if _, err := io.WriteString(client, " "); err != nil {
				return
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
	client := connectTo(t, Config{Servers: []string{url}})
	close(lose)
	<-second
	client.Close()
}
