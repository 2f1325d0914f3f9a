package testenv

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"outbox-relay/internal/test/testenv/cache"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/test/testenv/natsnode"
)

const natsServer = "github.com/nats-io/nats-server/v2"

// NATSBinary is the path of a nats-server of that version (v2.12.0), installed
// once into the cache; of the version in go.mod where version is empty.
func NATSBinary(tb testing.TB, version string) string {
	tb.Helper()
	if version == "" {
		return Binary(tb, natsServer)
	}
	return filepath.Join(install(tb, "nats-server", natsServer, version), "nats-server")
}

// NATSCommand is the folder of the command `nats`, installed once into the cache, which takes a minute or two.
func NATSCommand(tb testing.TB) string {
	tb.Helper()
	return install(tb, "nats", "github.com/nats-io/natscli/nats", "v0.5.1")
}

// SQLCCommand is the folder of the command `sqlc`, installed once into the cache, which takes some minutes.
func SQLCCommand(tb testing.TB) string {
	tb.Helper()
	return install(tb, "sqlc", "github.com/sqlc-dev/sqlc/cmd/sqlc", "v1.31.1")
}

// install returns the folder of a Go program of that version.
func install(tb testing.TB, name, pkg, version string) string {
	tb.Helper()
	CI(tb)
	dir, err := cache.Folder(tb.Context(), name+"-"+version, func(work, _ string) (string, error) {
		_, err := machine.RunGo(tb.Context(), "", []string{"CGO_ENABLED=0", "GOFLAGS=-trimpath", "GOBIN=" + work}, "install", pkg+"@"+version)
		return work, err
	})
	if err != nil {
		tb.Fatalf("install %s %s: %v", name, version, err)
	}
	return dir
}

// NATSProcess is a nats-server with JetStream as a child process, with ports and
// a store that outlive it. Its methods are for one goroutine, that of the test.
type NATSProcess struct {
	Disk    *Disk // of its store; nil: it has none of its own
	tb      testing.TB
	binary  string
	node    natsnode.Node
	config  string   // path of its configuration file
	names   string   // what that begins with: a reload does not know the arguments
	process *Process // the one that runs, or ran last

	// settings is the test's own part of the configuration file.
	settings string
	// isCutOff is true between CutOff and Rejoin.
	isCutOff bool
}

// NATSProcesses starts n servers of that binary; more than one form a cluster
// that tells its clients of no other addresses than they know. It does not wait
// for JetStream. Cleanup kills them, and shows their logs if the test failed.
func NATSProcesses(tb testing.TB, binary string, n int) []*NATSProcess {
	tb.Helper()
	return startNATS(tb, binary, n, "", func(string) *Disk { return nil })
}

// NATSOnDisks is NATSProcesses with the store of each server on a disk of its own.
func NATSOnDisks(tb testing.TB, binary string, n int) []*NATSProcess {
	tb.Helper()
	return startNATS(tb, binary, n, "", func(store string) *Disk { return NewDisk(tb, store) })
}

// StoreDir stands for a server's own folder in its configuration.
const StoreDir = "STORE_DIR"

// NoRoutePool, passed to ConfiguredNATS, limits each pair of servers to one connection. With more, a new cluster of
// nats-server 2.10 sometimes stays unable to create a stream.
const NoRoutePool = "cluster: {pool_size: -1}\n"

// ConfiguredNATS is NATSProcesses with that text in the servers' configuration
// files. Each has its name as a tag: node1, node2 and so on.
func ConfiguredNATS(tb testing.TB, binary string, n int, config string) []*NATSProcess {
	tb.Helper()
	return startNATS(tb, binary, n, config, func(string) *Disk { return nil })
}

func startNATS(tb testing.TB, binary string, n int, config string, disk func(store string) *Disk) []*NATSProcess {
	tb.Helper()
	plan, err := natsnode.Plan(tb.TempDir(), "127.0.0.1", n)
	if err != nil {
		tb.Fatal(err)
	}
	var nodes []*NATSProcess
	for i, one := range plan {
		node := &NATSProcess{Disk: disk(one.Store), tb: tb, binary: binary, node: one, config: one.Store + ".conf",
			names: fmt.Sprintf("server_name: node%[1]d\nserver_tags: [node%[1]d]\njetstream: {store_dir: %[2]q}\n", i+1, one.Store)}
		// The file has the store: older servers lose an argument for JetStream when they load it again.
		// It has the cluster, too, since a reload can't override an argument.
		node.node.Args = []string{"-n", fmt.Sprintf("node%d", i+1), "-a", one.Host, "-p", fmt.Sprint(one.Port), "-js", "-c", node.config}
		node.Configure(config)
		node.launch()
		nodes = append(nodes, node)
	}
	for _, node := range nodes {
		awaitListening(tb, node.Addr())
	}
	return nodes
}

// launch starts the process. A node of a 2.10 cluster gets one thread: with more, the goroutine that sends Raft's messages can read
// the system account before it is stored. That node then never votes, and with two such nodes no leader is elected.
//
// Source: nats-server 2.10.27, setSystemAccount in server/server.go and internalLoop in server/sendq.go.
func (n *NATSProcess) launch() {
	n.tb.Helper()
	env := map[string]string{}
	if strings.Contains(n.binary, "v2.10.") && len(n.node.Routes) > 1 {
		env["GOMAXPROCS"] = "1"
	}
	n.process = StartBinary(n.tb, n.binary, env, n.node.Args...)
}

// Addr is where clients connect, host:port, the same after a restart.
func (n *NATSProcess) Addr() string { return fmt.Sprintf("127.0.0.1:%d", n.node.Port) }

// URL is Addr as a URL.
func (n *NATSProcess) URL() string { return n.node.URL() }

// Store is the server's store_dir. JetStream keeps its files in the folder "jetstream" below it.
func (n *NATSProcess) Store() string { return n.node.Store }

// Logs is the output of the server since its last start.
func (n *NATSProcess) Logs() string { return n.process.Logs() }

// Start starts the server again on the same store, if it does not run, and
// returns when it accepts connections.
func (n *NATSProcess) Start() {
	n.tb.Helper()
	if !n.Running() {
		n.launch()
		awaitListening(n.tb, n.Addr())
	}
}

// Configure writes the server's configuration file, which its next start reads.
func (n *NATSProcess) Configure(config string) {
	n.tb.Helper()
	n.settings = config
	text := n.names + n.addCluster(strings.ReplaceAll(config, StoreDir, n.node.Store))
	if err := os.WriteFile(n.config, []byte(text), 0o600); err != nil {
		n.tb.Fatal(err)
	}
}

// addCluster adds the cluster's settings to a configuration, inside its block "cluster: {" if it has one.
// A server that is cut off dials no route, and demands a password that the other servers don't have.
func (n *NATSProcess) addCluster(config string) string {
	if len(n.node.Routes) < 2 {
		return config
	}
	const opening = "cluster: {"
	if !strings.Contains(config, opening) {
		config = opening + "}\n" + config
	}
	peers := fmt.Sprintf(`routes: ["%s"]`, strings.Join(n.node.Routes, `", "`))
	if n.isCutOff {
		peers = "routes: [], authorization: {user: nobody, password: unknown}"
	}
	cluster := fmt.Sprintf("name: nodes, no_advertise: true, listen: \"127.0.0.1:%d\", %s\n", n.node.RoutePort, peers)
	return strings.Replace(config, opening, opening+cluster, 1)
}

// CutOff closes the routes between this running server and the rest of its cluster. Its clients stay connected, and
// new ones can connect. It stays cut off until Rejoin, also after a restart.
func (n *NATSProcess) CutOff() {
	n.tb.Helper()
	n.isCutOff = true
	n.Reload(n.settings)
}

// Rejoin ends CutOff. It does not wait for the routes, or for the server to catch up.
func (n *NATSProcess) Rejoin() {
	n.tb.Helper()
	n.isCutOff = false
	n.Reload(n.settings)
}

// Reload is Configure for the server that runs. It returns when that has loaded
// the file.
func (n *NATSProcess) Reload(config string) {
	n.tb.Helper()
	loaded := func() int { return strings.Count(n.process.Logs(), "Reloaded server configuration") }
	before := loaded()
	n.Configure(config)
	n.process.Signal(syscall.SIGHUP)
	Eventually(n.tb, "a server to load its configuration", func() bool {
		if strings.Contains(n.process.Logs(), "Failed to reload") {
			n.tb.Fatal("a server refuses its configuration")
		}
		return loaded() > before
	})
}

// awaitListening waits until a server accepts connections.
func awaitListening(tb testing.TB, address string) {
	tb.Helper()
	Eventually(tb, "a server at "+address, func() bool {
		conn, err := net.Dial("tcp", address)
		if err == nil {
			conn.Close()
		}
		return err == nil
	})
}

// Pid, Running, Kill, Terminate, Freeze and Thaw are those of the server's process.
func (n *NATSProcess) Pid() int      { return n.process.Pid() }
func (n *NATSProcess) Running() bool { return n.process.Running() }
func (n *NATSProcess) Kill()         { n.process.Kill() }
func (n *NATSProcess) Terminate()    { n.process.Terminate() }
func (n *NATSProcess) Freeze()       { n.process.Freeze() }
func (n *NATSProcess) Thaw()         { n.process.Thaw() }
