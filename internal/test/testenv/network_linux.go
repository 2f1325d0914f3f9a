package testenv

import (
	"testing"

	"outbox-relay/internal/test/testenv/machine"
)

// Network is another host, which ends with the test.
type Network struct{ *machine.Network }

// NewNetwork makes one: see machine.NewNetwork.
func NewNetwork(tb testing.TB, unread int) *Network {
	tb.Helper()
	Program(tb, "ip")
	n, err := machine.NewNetwork(unread)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := n.Close(); err != nil {
			tb.Error(err)
		}
	})
	return &Network{n}
}

// Throttle limits the link in both directions.
func (n *Network) Throttle(tb testing.TB, toGuest, toHost string) {
	tb.Helper()
	if err := n.Network.Throttle(toGuest, toHost); err != nil {
		tb.Fatal(err)
	}
}

// Cut loses everything on the link, until it is taken back.
func (n *Network) Cut(tb testing.TB, on bool) {
	tb.Helper()
	if err := n.Network.Cut(on); err != nil {
		tb.Fatal(err)
	}
}
