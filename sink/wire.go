package sink

import (
	"bufio"
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/base/smallfile"
)

// infoSize limits a server's greeting, INFO, which names all servers of its cluster.
const infoSize = 1 << 20

// errNoGreeting says that the other side has accepted the connection, and sent nothing.
var errNoGreeting = errors.New("no greeting from the server")

// wire dials the connections of the NATS client library. Two share each of them: the library, which does
// everything except publishing events, and the chain, which publishes. The library would build the headers
// of each message from a map, which costs as much as everything else that the relay does to an event.
//
// To write between the library's messages, wire must be the innermost part of the connection, above TLS. So
// it also does the TLS handshake, which the library does otherwise.
type wire struct {
	life   context.Context // once it has ended, no connection is made
	dialer *dialer         // opens connections
	trust  TLS             // certificates for TLS
	secure bool            // refuse a connection without TLS
	hosts  map[string]bool // of the configured servers, without ports
	name   string          // the first configured host that has a name: see serverName

	websockets websockets // nil: the servers speak the plain protocol

	// detours has addresses that Dial tries first, one per call, instead of the address that the library asks for. It may be nil.
	detours atomic.Pointer[[]string]
	// left is the connection that the client has given up to reach another server. It is nil once the client has connected again.
	left atomic.Pointer[wireConn]

	dialed atomic.Pointer[wireConn] // the last connection that was made; the library may not have introduced itself yet
	live   atomic.Pointer[wireConn] // the connection on which publishes may be written; nil: there is none
}

// TLS says whom to trust, and how the relay identifies itself. The files are read for each connection, so
// that renewed certificates need no restart. The zero value uses TLS only if the server or its URL demands
// it.
type TLS struct {
	CA, Cert, Key string // paths
	First         bool   // the handshake comes before the server's INFO (handshake_first at the server)
}

// newWire returns a wire for these servers. It connects to nothing; the library calls Dial.
func newWire(life context.Context, dialer *dialer, servers []string, trust TLS) *wire {
	w := &wire{life: life, dialer: dialer, trust: trust, hosts: map[string]bool{}, secure: trust != TLS{}, websockets: findWebsockets(servers)}
	for _, u := range parseServers(servers) {
		w.secure = w.secure || u.Scheme == "tls"
		host := u.Hostname()
		w.hosts[host] = true
		if w.name == "" && net.ParseIP(host) == nil {
			w.name = host
		}
	}
	return w
}

// SkipTLSHandshake tells the library that Dial has already done the handshake.
func (w *wire) SkipTLSHandshake() bool { return true }

// Dial implements nats.CustomDialer. It returns a connection that is secured and ready for the library.
func (w *wire) Dial(network, address string) (net.Conn, error) {
	if detours := w.detours.Load(); detours != nil && len(*detours) > 0 {
		address = (*detours)[0]
		w.detours.Store(new((*detours)[1:]))
	}
	c, err := w.openAvoidingLeftServer(network, address)
	if err != nil {
		return nil, err
	}
	go c.write()
	w.dialed.Store(c)
	return c, nil
}

// maxRedials is how often an address is dialed again if it leads to the server that the client has just left.
const maxRedials = 4

// openAvoidingLeftServer asks a balancer for another server. The unwanted connections stay open meanwhile, since a balancer may
// choose the server that has the fewest. If every attempt leads to the same server, the last connection is used.
func (w *wire) openAvoidingLeftServer(network, address string) (*wireConn, error) {
	left := w.left.Load()
	for redials := 0; ; redials++ {
		c, err := w.dialAndOpen(network, address)
		isSame := err == nil && left != nil && left.isClustered.Load() && c.serverID != "" && c.serverID == left.serverID
		if !isSame || redials == maxRedials {
			return c, err
		}
		defer c.Close()
	}
}

func (w *wire) dialAndOpen(network, address string) (*wireConn, error) {
	dialed, err := w.dialer.dial(w.life, network, address)
	if err != nil {
		return nil, err
	}
	c := newWireConn(w.life, dialed)
	c.address = address
	if err := w.open(c, address); err != nil {
		err = w.explainOpen(c, c.explain(err))
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

// explainOpen prepares an error of open for the choice of its remedy.
func (w *wire) explainOpen(c *wireConn, err error) error {
	switch {
	case !w.trust.First && w.websockets == nil && c.socket.received.Load() == 0:
		return fmt.Errorf("%w: %w", errNoGreeting, err)
	case !w.dialer.isConfigured(c.address) && errors.As(err, new(tls.RecordHeaderError)):
		// If TLS ends at a balancer, the servers behind it have none. The relay's settings are right then, so hide the cause.
		return fmt.Errorf("no TLS at %s, %w", c.address, errAdvertised)
	}
	return err
}

// open reads the server's INFO, and secures the connection if one of the two sides demands it. INFO says
// whether the server wants TLS, and comes first, unless the handshake does. It is kept, since the library
// has to read it, too.
func (w *wire) open(c *wireConn, address string) error {
	if endpoint := w.websockets.find(address); endpoint != nil {
		return w.upgrade(c, address, endpoint)
	}
	if w.trust.First {
		if err := w.handshake(c, address); err != nil {
			return err
		}
	}
	reader := bufio.NewReader(io.LimitReader(c.Conn, infoSize))
	line, err := reader.ReadString('\n')
	if len(line) == infoSize {
		err = fmt.Errorf("it is longer than %d bytes", infoSize)
	}
	if err != nil {
		return fmt.Errorf("read the server's INFO: %w", err)
	}
	var info struct {
		ServerID  string `json:"server_id"`
		Required  bool   `json:"tls_required"`
		Available bool   `json:"tls_available"`
	}
	if text, ok := strings.CutPrefix(line, "INFO "); ok {
		err = json.Unmarshal([]byte(text), &info)
	}
	c.serverID = info.ServerID
	rest, _ := reader.Peek(reader.Buffered())
	switch {
	case err != nil:
		return fmt.Errorf("read the server's INFO: %w", err)
	case w.trust.First:
	case info.Required || w.secure && info.Available:
		if err := w.handshake(c, address); err != nil {
			return err
		}
		rest = nil
	case w.secure:
		return nats.ErrSecureConnWanted
	}
	c.info = io.MultiReader(strings.NewReader(line), bytes.NewReader(rest), c.Conn)
	return nil
}

// handshake puts TLS between the connection and its socket.
func (w *wire) handshake(c *wireConn, address string) error {
	config, err := w.trust.config(w.serverName(address))
	if err != nil {
		return err
	}
	secured := tls.Client(c.Conn, config)
	if err := secured.Handshake(); err != nil {
		return fmt.Errorf("%w: %w", nats.ErrTLS, err)
	}
	c.Conn, c.secured = secured, secured
	return nil
}

// serverName returns the name that the server's certificate must have. The servers of a cluster announce
// each other by address, while their certificates have names. For such an address it is the name that was
// configured.
func (w *wire) serverName(address string) string {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		host = address
	}
	if !w.hosts[host] && net.ParseIP(host) != nil && w.name != "" {
		return w.name
	}
	return host
}

// errTrust says that a certificate or key can't be read or used.
var errTrust = errors.New("TLS to NATS can't be set up")

// config reads the files and returns the configuration for one handshake.
func (t TLS) config(serverName string) (*tls.Config, error) {
	config := &tls.Config{ServerName: serverName, MinVersion: tls.VersionTLS12}
	if t.CA != "" {
		pem, err := smallfile.Read(t.CA)
		if err != nil {
			return nil, fmt.Errorf("%w: OUTBOX_NATS_CA: %w", errTrust, err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%w: OUTBOX_NATS_CA: %s holds no certificate in PEM", errTrust, t.CA)
		}
	}
	if t.Cert != "" {
		pair, err := t.readKeyPair()
		if err != nil {
			return nil, fmt.Errorf("%w: OUTBOX_NATS_CERT, OUTBOX_NATS_KEY: %w", errTrust, err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

func (t TLS) readKeyPair() (tls.Certificate, error) {
	certificate, err := smallfile.Read(t.Cert)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := smallfile.Read(t.Key)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(certificate, key)
}

// connected says that the library has introduced itself on a connection, so that publishes may follow. The
// library says so late: by then it may have lost that connection, and have dialed another, on which nothing
// may be written yet. It will say so again for that one.
func (w *wire) connected(nc *nats.Conn) {
	c := w.dialed.Load()
	if nc.IsConnected() && w.dialed.Load() == c {
		c.opened()
		c.isClustered.Store(nc.ConnectedClusterName() != "")
		w.detours.Store(nil)
		w.left.Store(nil)
		w.live.Store(c)
	}
}

// disconnected says that no publish may be written until the library has connected again. It returns for how
// long something was on its way when the connection was lost.
func (w *wire) disconnected() (late time.Duration) {
	if c := w.live.Swap(nil); c != nil {
		return c.late()
	}
	return 0
}

// publish adds a message to those that the next flush writes. While
// the link takes no more, publish waits, until ctx ends at the latest: the message is written all the same.
func (w *wire) publish(ctx context.Context, appendMessage func([]byte) []byte) error {
	c := w.live.Load()
	if c == nil {
		return nats.ErrDisconnected
	}
	return c.publish(ctx, appendMessage)
}

// flush has the publishes written that wait for it. What waited on a lost connection is lost with it, and
// the chain sends it again.
func (w *wire) flush() {
	if c := w.live.Load(); c != nil {
		c.flush()
	}
}

// discard drops the publishes that wait for a flush.
func (w *wire) discard() {
	if c := w.live.Load(); c != nil {
		c.discard()
	}
}

// arrived returns a time before which everything that was published has arrived at the server, or is lost
// with its connection.
func (w *wire) arrived() time.Time {
	if c := w.live.Load(); c != nil {
		return c.arrived()
	}
	return time.Now()
}
