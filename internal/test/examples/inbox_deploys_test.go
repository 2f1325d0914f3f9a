package examples

// This file runs deploys and large payloads on numbered events, and requires each effect once and in order.

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"outbox-relay/internal/test/testenv"
)

// requireNumberedEffects waits for the effect of event n. The effects must then be those of the events 1 to n, in that order.
func (s *shop) requireNumberedEffects(n int) {
	s.Helper()
	testenv.Eventually(s, fmt.Sprint("the effect of event ", n), func() bool { return s.count(`select count(*) from effects where (payload -> 'n')::int = $1`, n) > 0 })
	misplaced := s.count(`select count(*) from (select (payload -> 'n')::int <> row_number() over (order by number) as is_misplaced from effects) as e where is_misplaced`)
	if effects := s.count(`select count(*) from effects`); effects != n || misplaced > 0 {
		s.Errorf("%d events have %d effects, of which %d are out of order", n, effects, misplaced)
	}
	s.require(0, `select count(*) from dead_letters`)
}

// sendNumbered publishes the events from first to last. Each payload has so many bytes of padding.
func (s *shop) sendNumbered(first, last, padding int) {
	s.Helper()
	for n := first; n <= last; n++ {
		s.send(nats.Header{"ce-id": {fmt.Sprint(n)}}, fmt.Sprintf(`{"n": %d}%s`, n, strings.Repeat(" ", padding)))
	}
}

// A rolling deploy goes from the inbox of 1.1.0 to the library, then turns batches on, and then off again.
func TestInboxDeploysBesideOtherVersions(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 1)
		l.restoreReleasedTables()
		l.exec(`create view effects as select number, jsonb_build_object('n', order_id) as payload from mails`)
		var published atomic.Int64
		awaitMoreMails := func() {
			goal := published.Load() + 300
			testenv.Eventually(t, "more mails", func() bool { return l.count(`select count(*) from mails`) > int(goal) })
		}
		old := l.startProgram(l.buildReleasedEmail(t), nil)
		stopPublisher := l.repeatUntilStopped(5*time.Millisecond, func(ctx context.Context) error {
			n := int(published.Add(1))
			_, err := l.js.PublishMsg(ctx, &nats.Msg{Subject: "events.order.placed", Header: nats.Header{"ce-id": {fmt.Sprint(n)}}, Data: []byte(formatOrder(n, "Ada"))})
			return err
		})
		for _, batch := range []string{"1", "20", "1"} {
			awaitMoreMails()
			next := l.startProgram(l.email, map[string]string{"BATCH": batch})
			next.WaitLog("consuming")
			awaitMoreMails()
			l.stop(old)
			old = next
		}
		stopPublisher()
		l.requireNumberedEffects(int(published.Load()))
	})
}

// Twice a batch of these exceeds the 64 MiB at which NATS disconnects a slow client.
func TestInboxTakesLargePayloadsInBatches(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	forEachInbox(t, func(t *testing.T, programs inboxPrograms) {
		l := newInboxLab(setupWithoutOutbox(t), programs, 100)
		l.sendNumbered(1, 250, 1_000_000)
		proxy := testenv.NewProxy(t, strings.TrimPrefix(l.nats.URL(), "nats://"))
		proxy.Throttle(50 << 20)
		l.startProgram(l.recorder, map[string]string{"WHOLE_BATCH": "1", "NATS_URL": "nats://" + proxy.Addr()})
		l.requireNumberedEffects(250)
		if slow := l.nats.Server().NumSlowConsumers(); slow > 0 {
			t.Errorf("NATS has disconnected the consumer %d times", slow)
		}
	})
}
