package testenv

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// WireMessage is a message of Postgres's protocol.
type WireMessage struct {
	Kind byte
	Body []byte
}

// ToWire encodes a message.
func ToWire(message pgproto3.Message) WireMessage {
	encoded, _ := message.Encode(nil) // it fails only for a gigabyte
	return WireMessage{Kind: encoded[0], Body: encoded[5:]}
}

// WireLink is one connection through a WireProxy.
type WireLink struct {
	// Parameters are those of the startup message. The server gets them as the proxy's callback leaves them.
	Parameters map[string]string
	// ToServer and ToClient return the messages to forward in the place of one. If they are nil, all pass.
	ToServer func(WireMessage) []WireMessage
	ToClient func(WireMessage) []WireMessage

	server        net.Conn
	hasLostServer atomic.Bool
}

// LoseServer closes the connection to the server. The client's stays open, and gets no more answers.
func (l *WireLink) LoseServer() {
	l.hasLostServer.Store(true)
	_ = l.server.Close()
}

// WireProxy starts a proxy that can change the messages between Postgres and its clients, and returns the URL that leads
// through it. It calls prepare for each new connection. It knows no TLS, and drops cancel requests.
func WireProxy(tb testing.TB, address string, prepare func(*WireLink)) string {
	tb.Helper()
	u, err := url.Parse(address)
	if err != nil {
		tb.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	target := u.Host
	var links sync.WaitGroup
	links.Go(func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			links.Go(func() { serveWire(client, target, prepare) })
		}
	})
	tb.Cleanup(func() {
		_ = listener.Close()
		links.Wait()
	})
	u.Host = listener.Addr().String()
	return u.String()
}

func serveWire(client net.Conn, target string, prepare func(*WireLink)) {
	defer client.Close()
	first, _ := pgproto3.NewBackend(client, client).ReceiveStartupMessage()
	startup, isStartup := first.(*pgproto3.StartupMessage)
	if !isStartup {
		return
	}
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	link := &WireLink{Parameters: startup.Parameters, server: server}
	prepare(link)
	encoded, _ := startup.Encode(nil)
	_, _ = server.Write(encoded)
	var answers sync.WaitGroup
	answers.Go(func() {
		link.forward(client, server, link.ToClient)
		if !link.hasLostServer.Load() {
			_ = client.Close()
		}
	})
	link.forward(server, client, link.ToServer)
	_ = server.Close()
	answers.Wait()
}

// forward copies messages until reading fails. It ignores errors of writing, so a sender never learns of a lost server.
func (l *WireLink) forward(to io.Writer, from io.Reader, edit func(WireMessage) []WireMessage) {
	reader := bufio.NewReader(from)
	for {
		var header [5]byte // the kind, and a length that counts itself
		if _, err := io.ReadFull(reader, header[:]); err != nil {
			return
		}
		body := make([]byte, binary.BigEndian.Uint32(header[1:])-4)
		if _, err := io.ReadFull(reader, body); err != nil {
			return
		}
		if l.hasLostServer.Load() {
			continue
		}
		messages := []WireMessage{{Kind: header[0], Body: body}}
		if edit != nil {
			messages = edit(messages[0])
		}
		for _, m := range messages {
			head := binary.BigEndian.AppendUint32([]byte{m.Kind}, uint32(len(m.Body)+4))
			_, _ = to.Write(append(head, m.Body...))
		}
	}
}
