package sink

import (
	"context"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestAdvertisedAddressesDelayOthersOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slowLink = 4 * time.Second
		d := newDialer(func(_ context.Context, _, address string) (net.Conn, error) {
			if address == "unreachable:4222" {
				time.Sleep(dialWait)
				return nil, os.ErrDeadlineExceeded
			}
			time.Sleep(slowLink)
			conn, _ := net.Pipe()
			return conn, nil
		}, []string{"tls://user:secret@balancer"})
		for i, step := range []struct {
			address  string
			takes    time.Duration
			connects bool
		}{
			{"unreachable:4222", advertisedWait, false},
			{"unreachable:4222", 0, false},
			{"slow:4222", advertisedWait, false},
			{"balancer:4222", slowLink, true},
			{"slow:4222", slowLink, true},
			{"slow:4222", slowLink, true},
			{"unreachable:4222", advertisedWait, false},
		} {
			began := time.Now()
			_, err := d.dial(t.Context(), "tcp", step.address)
			if took := time.Since(began); took != step.takes || (err == nil) != step.connects {
				t.Errorf("step %d: took %s with the error %v, want %+v", i, took, err, step)
			}
		}
		time.Sleep(dialWait) // for the last attempt in the background
	})
}
