package e2e

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv"
)

// eventGate is a link to NATS that delays single events. It keeps the order of a connection's bytes, and delivers them
// even after the client has died.
type eventGate struct {
	setting     string       // points a relay to the gate
	received    atomic.Int64 // events that clients have sent
	allowed     atomic.Int64 // events that may pass, counted from the first one
	connections atomic.Int64 // to NATS that are still open
}

// gatedCommand is one command of the NATS protocol, with its payload.
type gatedCommand struct {
	text  []byte
	event int64 // the event's number at the gate; 0 for other commands
}

func (b *bundle) newEventGate(allowed int64) *eventGate {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	b.must(err)
	g := &eventGate{setting: "NATS_URL=nats://" + listener.Addr().String()}
	g.allowed.Store(allowed)
	var running sync.WaitGroup
	running.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			running.Go(func() { g.forward(b.Context(), client, strings.TrimPrefix(b.nats.URL(), "nats://")) })
		}
	})
	b.Cleanup(func() {
		_ = listener.Close()
		running.Wait()
	})
	return g
}

// forward serves one client. It returns when NATS has handled all of the client's commands, or when ctx ends.
func (g *eventGate) forward(ctx context.Context, client net.Conn, address string) {
	defer func() { _ = client.Close() }()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	g.connections.Add(1)
	defer g.connections.Add(-1)
	context.AfterFunc(ctx, func() {
		_ = client.Close()
		_ = server.Close()
	})
	var running sync.WaitGroup
	defer running.Wait()
	commands := make(chan gatedCommand, 1024)
	running.Go(func() { g.readCommands(client, commands) })
	running.Go(func() {
		_, _ = io.Copy(client, server)
		_, _ = io.Copy(io.Discard, server)
	})
	for c := range commands {
		if wait.Until(ctx, time.Millisecond, func() (bool, error) { return c.event <= g.allowed.Load(), nil }) == nil {
			_, _ = server.Write(c.text)
		}
	}
	_ = server.(*net.TCPConn).CloseWrite()
}

// readCommands splits a client's bytes into commands, until its connection ends.
func (g *eventGate) readCommands(client io.Reader, commands chan<- gatedCommand) {
	defer close(commands)
	for in := bufio.NewReader(client); ; {
		line, err := in.ReadString('\n')
		if err != nil {
			return
		}
		c := gatedCommand{text: []byte(line)}
		if strings.HasPrefix(line, "PUB ") || strings.HasPrefix(line, "HPUB ") {
			words := strings.Fields(line)
			size, _ := strconv.Atoi(words[len(words)-1])
			c.text = append(c.text, make([]byte, size+len("\r\n"))...)
			if _, err := io.ReadFull(in, c.text[len(line):]); err != nil {
				return
			}
		}
		if strings.HasPrefix(line, "HPUB events.") {
			c.event = g.received.Add(1)
		}
		commands <- c
	}
}

// standbyFirst returns a setting with which a relay prefers the standby once it is promoted, even if the primary still runs.
func (p *pair) standbyFirst() string {
	u, err := url.Parse(p.both())
	p.must(err)
	primary, standby, _ := strings.Cut(u.Host, ",")
	u.Host = fmt.Sprintf("%s,%s", standby, primary)
	return "POSTGRES_URL=" + u.String()
}

// A second relay takes over on the old primary, and the failover loses its claim. Its late copies must not take the
// sequences of the new primary's events, which would then overtake each other.
func TestFailoverThatLosesAClaim(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	for name, c := range map[string]struct{ stopsCleanly, losesSlot bool }{
		"the first relay keeps running":      {},
		"after a clean stop":                 {stopsCleanly: true},
		"after a clean stop, without a slot": {stopsCleanly: true, losesSlot: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := setupPair(t)
			firstGate := p.newEventGate(1)
			secondGate := p.newEventGate(0)
			first := p.streaming(p.standbyFirst(), firstGate.setting)
			ids := p.insert(1)
			p.requireStatus("published", ids)
			p.awaitSlots(p.slot())
			if c.stopsCleanly {
				requireLeaves(p.bundle, first)
			} else {
				first.Freeze()
				p.exec(`select pg_terminate_backend(pid, 5000) from pg_stat_activity where application_name like 'outbox-relay%'`)
			}

			// The standby gets one more event, but neither the two after it nor the second relay's claim.
			ids = append(ids, p.insert(1)...)
			promoted := p.onStandby()
			testenv.Eventually(t, "the event on the standby", func() bool {
				return promoted.QueryRow(t.Context(), `select from events where id = $1`, ids[1]).Scan() == nil
			})
			_, err := promoted.Exec(t.Context(), `select pg_promote()`)
			p.must(err)
			lost := p.insert(2)
			second := p.start(secondGate.setting)
			testenv.Eventually(t, "the second relay's first copy", func() bool { return secondGate.received.Load() > 0 })

			p.sql = promoted
			if c.losesSlot {
				p.dropSlot()
			}
			if c.stopsCleanly {
				first = p.start(p.standbyFirst(), firstGate.setting)
			} else {
				first.Thaw()
			}
			awaitCopyOrPause := func(copies int64) {
				testenv.Eventually(t, "the first relay to send or to wait", func() bool {
					return firstGate.received.Load() >= copies || strings.Contains(first.Logs(), "waiting for messages of an earlier session")
				})
			}
			awaitCopyOrPause(2)
			secondGate.allowed.Store(1)
			testenv.Eventually(t, "copies of the lost events", func() bool { return secondGate.received.Load() > 1 })
			second.Kill()

			ids = append(ids, p.insert(3)...)
			firstGate.allowed.Store(3)
			awaitCopyOrPause(4)
			secondGate.allowed.Store(math.MaxInt64)
			testenv.Eventually(t, "the late copies to land", func() bool { return secondGate.connections.Load() == 0 })
			firstGate.allowed.Store(math.MaxInt64)

			p.requireStatus("published", ids)
			stored := slices.DeleteFunc(p.own(), func(id string) bool { return slices.Contains(lost, id) })
			if diff := firstDifference(stored, ids); diff != "" {
				t.Error(diff)
			}
		})
	}
}
