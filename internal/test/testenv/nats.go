package testenv

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"outbox-relay/internal/test/testenv/pgserver"
	"outbox-relay/internal/test/testenv/pgserver/child"
)

// NATSOptions of an embedded server. The zero value is a server with JetStream, at
// which RelayName may do what deploy/nats/permissions.conf allows, and who gives no
// name everything.
type NATSOptions struct {
	MaxPayload  int32 // in bytes; 0: the server's default, 1 MiB
	NoJetStream bool
	Edit        func(*server.Options) // has the last word on the server's options
}

// OldestNATS is the oldest nats-server that the relay supports.
const OldestNATS = "v2.10.27"

// NATSServer is an embedded server with a port and a store that outlive its
// stops. Its methods are for one goroutine, that of the test.
type NATSServer struct {
	tb      testing.TB
	options server.Options
	server  *server.Server
}

// NATS starts a server with JetStream on file storage, stopped by Cleanup.
func NATS(tb testing.TB, o NATSOptions) *NATSServer {
	tb.Helper()
	NotShort(tb)
	admit(tb)
	testProcessCPU.include(tb)
	options := server.Options{
		ServerName: "test",
		Host:       "127.0.0.1",
		Port:       FreePort(tb),
		MaxPayload: o.MaxPayload,
		JetStream:  !o.NoJetStream,
		StoreDir:   filepath.Join(tb.TempDir(), "nats"),
		NoSigs:     true,
		NoLog:      true,
	}
	if o.Edit != nil {
		o.Edit(&options)
	}
	if open(options) {
		options.Users = []*server.User{RelayUser(tb), {Username: "anybody", Password: "anybody"}}
		options.NoAuthUser = "anybody"
	}
	n := &NATSServer{tb: tb, options: options}
	tb.Cleanup(n.Stop)
	n.Restart()
	return n
}

// open reports whether Edit has left it open who may connect.
func open(o server.Options) bool {
	return o.Users == nil && o.Nkeys == nil && o.Authorization == "" && o.Username == "" && o.Accounts == nil && o.TrustedOperators == nil
}

// FreePort is a TCP port on 127.0.0.1 that nobody uses.
func FreePort(tb testing.TB) int {
	tb.Helper()
	port, err := pgserver.FreePort()
	if err != nil {
		tb.Fatal(err)
	}
	return port
}

// URL is where clients connect, the same after a restart.
func (n *NATSServer) URL() string { return fmt.Sprintf("nats://127.0.0.1:%d", n.options.Port) }

// StoreDir is where JetStream keeps its files.
func (n *NATSServer) StoreDir() string { return n.options.StoreDir }

// Server is the running server: another one after each restart.
func (n *NATSServer) Server() *server.Server { return n.server }

// Stop shuts the server down and waits until it has ended. Again: does nothing.
func (n *NATSServer) Stop() {
	if n.server != nil {
		n.server.Shutdown()
		n.server.WaitForShutdown()
	}
}

// Reload changes options of the running server, as a reload of its configuration does.
func (n *NATSServer) Reload(edit func(*server.Options)) {
	n.tb.Helper()
	edit(&n.options)
	if err := n.server.ReloadOptions(n.options.Clone()); err != nil {
		n.tb.Fatalf("reload NATS server %s: %v", n.options.ServerName, err)
	}
}

// Restart starts the server on the same port and store, having stopped it if it
// ran, and returns when it accepts connections.
func (n *NATSServer) Restart() {
	n.tb.Helper()
	n.Stop()
	for _, port := range []int{n.options.Port, n.options.Cluster.Port, n.options.LeafNode.Port, n.options.Websocket.Port} {
		if port > 0 {
			address := fmt.Sprintf("127.0.0.1:%d", port)
			Eventually(n.tb, address+" to be free", func() bool { return !pgserver.IsListening(address) })
		}
	}
	var err error
	if n.server, err = server.NewServer(n.options.Clone()); err != nil {
		n.tb.Fatalf("make NATS server %s: %v", n.options.ServerName, err)
	}
	var errs natsErrors
	n.server.SetLogger(&errs, false, false)
	n.server.Start()
	if !n.server.ReadyForConnections(patience) {
		said, _ := errs.Read()
		n.tb.Fatalf("NATS server %s accepts no connections: %s", n.options.ServerName, said)
	}
}

// natsErrors keeps what an embedded server reports as an error.
type natsErrors struct{ child.Log }

func (e *natsErrors) Errorf(format string, v ...any) { fmt.Fprintf(&e.Log, format+"\n", v...) }
func (e *natsErrors) Fatalf(format string, v ...any) { e.Errorf(format, v...) }
func (*natsErrors) Warnf(string, ...any)             {}
func (*natsErrors) Noticef(string, ...any)           {}
func (*natsErrors) Debugf(string, ...any)            {}
func (*natsErrors) Tracef(string, ...any)            {}

// RestartWith is Restart with other options.
func (n *NATSServer) RestartWith(edit func(*server.Options)) {
	n.tb.Helper()
	edit(&n.options)
	n.Restart()
}
