package testenv

import (
	"cmp"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

// A server that is cut off keeps its clients, which reach only each other until it rejoins.
func TestNATSProcessIsCutOff(t *testing.T) {
	Full(t)
	for _, version := range NATSVersions() {
		t.Run(cmp.Or(version, "newest"), func(t *testing.T) {
			nodes := NATSProcesses(t, NATSBinary(t, version), 3)
			var clients []*nats.Conn
			for i, node := range nodes {
				clients = append(clients, connectResponder(t, node, fmt.Sprint(i)))
			}
			awaitPartition(t, clients, -1)
			for i, node := range nodes {
				node.CutOff()
				awaitPartition(t, clients, i)
				node.Rejoin()
				awaitPartition(t, clients, -1)
			}
		})
	}
}

// connectResponder connects a client that answers requests to the subject, and never reconnects.
func connectResponder(t *testing.T, node *NATSProcess, subject string) *nats.Conn {
	t.Helper()
	nc, err := nats.Connect(node.URL(), nats.NoReconnect())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	if _, err := nc.Subscribe(subject, func(m *nats.Msg) { _ = m.Respond(nil) }); err != nil {
		t.Fatal(err)
	}
	return nc
}

// awaitPartition waits until all clients reach each other, except that the one with the index isolated reaches only itself.
func awaitPartition(t *testing.T, clients []*nats.Conn, isolated int) {
	t.Helper()
	for from, nc := range clients {
		for to := range clients {
			var want error
			if (from == isolated) != (to == isolated) {
				want = nats.ErrNoResponders
			}
			Eventually(t, fmt.Sprintf("a request from client %d to %d to return %v", from, to, want), func() bool {
				_, err := nc.Request(fmt.Sprint(to), nil, time.Second)
				return errors.Is(err, want)
			})
		}
	}
}
