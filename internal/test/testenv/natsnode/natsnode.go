// Package natsnode says how to run nats-server for tests and measurements: on this machine
// alone, with JetStream on files.
package natsnode

import (
	"fmt"
	"path/filepath"
	"strings"

	"outbox-relay/internal/test/testenv/pgserver"
)

// Node is one server.
type Node struct {
	Host  string   // where it listens
	Port  int      // where clients connect
	Store string   // the folder of its files
	Args  []string // of nats-server

	// RoutePort is where the other servers of a cluster connect.
	RoutePort int
	// Routes has the route URL of every server of the plan, including this one.
	Routes []string
}

// URL is where clients connect.
func (n Node) URL() string { return fmt.Sprintf("nats://%s:%d", n.Host, n.Port) }

// Plan chooses ports for n servers that listen on the host's address, and whose stores are in dir. More than one form a cluster, and
// tell their clients of no other addresses than they know.
func Plan(dir, host string, n int) (nodes []Node, err error) {
	ports := make([]int, 2*n) // those of the clients, and of the routes
	for i := range ports {
		if ports[i], err = pgserver.FreePort(); err != nil {
			return nil, err
		}
	}
	var routes []string
	for _, port := range ports[n:] {
		routes = append(routes, fmt.Sprintf("nats://127.0.0.1:%d", port))
	}
	for i, port := range ports[:n] {
		name := fmt.Sprintf("node%d", i+1)
		store := filepath.Join(dir, name)
		args := []string{"-n", name, "-a", host, "-p", fmt.Sprint(port), "-js", "-sd", store}
		if n > 1 {
			args = append(args, "--cluster_name", "nodes", "--no_advertise", "--cluster", routes[i], "--routes", strings.Join(routes, ","))
		}
		nodes = append(nodes, Node{Host: host, Port: port, Store: store, Args: args, RoutePort: ports[n+i], Routes: routes})
	}
	return nodes, nil
}
