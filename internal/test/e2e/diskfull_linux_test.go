package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/test/testenv"
)

// The disk of the NATS server is full: it stores nothing, answers nothing to the event that it could not
// store, and refuses those behind it for their place. That is no fault of other publishers. The relay says
// what it is, sends little until there is room, and then continues.
func TestDiskIsFull(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	var disk *testenv.Disk
	b := setupOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: func(o *server.Options) {
		disk = testenv.NewDisk(t, o.StoreDir)
	}})
	r := b.streaming()
	ids := b.insert(100)
	b.requireStatus("published", ids)
	disk.Fill()
	ids = append(ids, b.insert(5000)...)
	r.WaitLog("has not stored event")
	sent := b.received()
	testenv.Eventually(t, "three more attempts", func() bool { return b.received() > sent+3 })
	disk.Free()
	b.nats.Restart() // nats-server writes no more to a file that it could not write to
	b.requireStatus("published", ids)
	b.requireStream(ids)
	for _, wrong := range []string{"from other publishers", "clients publish"} {
		if strings.Contains(r.Logs(), wrong) {
			t.Errorf("others are blamed: %s", wrong)
		}
	}
}

// received is how many messages the server has received from clients.
func (b *bundle) received() int64 {
	b.Helper()
	v, err := b.nats.Server().Varz(nil)
	b.must(err)
	return v.InMsgs
}

// A known loss: nats-server 2.15.2 counts a message that it could not write as one that is gone, where it would
// have been the first in a file of the stream. A message that was consumed looks the same, and the relay takes it for
// stored. Once this fails, docs/limits.md has an entry less, and chaos may fill the disk of an empty stream.
func TestDiskIsFullAtTheFirstMessage(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	var disk *testenv.Disk
	b := setupOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: func(o *server.Options) {
		disk = testenv.NewDisk(t, o.StoreDir)
	}})
	b.streaming()
	disk.Fill()
	lost := b.insert(1)
	testenv.Eventually(t, "a message that the server could not write to count", func() bool { return b.last() == 1 })
	b.awaitNoticedRemoval(1) // After an earlier restart, a refill would send it.
	disk.Free()
	b.nats.Restart()
	next := b.insert(1)
	b.requireStatus("published", append(lost, next...))
	b.requireStream(next)
}

func TestAnyStreamWaitsForAFullDisk(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for name, earlier := range map[string]int{"at the first message": 0, "later": 3} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var disk *testenv.Disk
			b := setupOn(t, testenv.Postgres(t), testenv.NATSOptions{Edit: func(o *server.Options) {
				disk = testenv.NewDisk(t, o.StoreDir)
			}})
			b.useAnyStream(jetstream.StreamConfig{Duplicates: time.Hour})
			r := b.streaming()
			ids := b.insert(earlier)
			b.requireStatus("published", ids)
			copies := b.subscribeToEvents()
			disk.Fill()
			// The event is larger than the free part of a file's last page.
			ids = append(ids, b.insertRow(`'{}'`, `to_jsonb(repeat('x', 70000))`))
			ids = append(ids, b.insert(2)...)
			// The event is sent again while the disk is full, and the server must not call that copy a duplicate.
			for range 2 {
				b.nextCopy(copies)
			}
			b.requireStatus("pending", ids[earlier:])
			disk.Free()
			b.nats.Restart()
			b.requireStatus("published", ids)
			b.requireStream(ids)
			requireLeaves(t, r)
		})
	}
}
