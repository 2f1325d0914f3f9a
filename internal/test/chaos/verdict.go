package chaos

import (
	"context"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// recovery is how long the relay may take to publish again after a fault: far
// more than it needs.
const recovery = 3 * time.Minute

// finish ends the load, lets the relays drain and stop, and judges the season.
// It returns the number of events that were committed.
func (s *season) finish() (events int, found findings) {
	s.Helper()
	s.writers.stop()
	s.awaitArrival(s.insertMarker(), false) // what is missing then is lost
	s.retryAll()
	s.awaitPassed()
	s.awaitSwept()
	s.stopRelays()
	s.finishRenames()
	s.awaitWitness()
	s.requireNoStrangers()
	s.sampleOnce()
	h := history{after: s.after, samples: s.sampler.all(), begins: s.sampler.begins(), gaps: s.gaps, renamed: s.renamed, resent: s.hasResent()}
	h.locked = s.locked
	var faults []string
	h.messages, faults = s.witness.statement()
	for _, fault := range faults {
		s.Errorf("the stream: %s", fault)
	}
	var confirmed pglogrepl.LSN
	s.query(func(ctx context.Context, conn *pgx.Conn) (err error) {
		if confirmed, err = confirmedLSN(ctx, conn, s.database.slot); err != nil {
			return err
		}
		h.rows, err = s.readRows(ctx, conn, s.writers.tables.all())
		return err
	})
	s.once(s.oracle.read)
	h.events, h.wishes, h.versions = s.oracle.decoded.events, s.oracle.decoded.wishes, s.oracle.decoded.versions
	if last := h.events[len(h.events)-1].end; confirmed < last {
		s.Errorf("the slot is confirmed up to %s after a clean stop, and the last commit ends at %s", confirmed, last)
	}
	found = check(h)
	s.requireVerifyAgrees(h, found)
	return len(h.events), found
}

// hasResent reports whether a relay has said that it sends a changed row again.
func (s *season) hasResent() bool {
	for _, st := range s.seats {
		for _, r := range append(st.ended, st.relay) {
			if strings.Contains(r.Logs(), "a row may have changed, and its message is gone") {
				return true
			}
		}
	}
	return false
}

// requireNoStrangers fails the test where a relay takes messages for those of others on its subjects: there are none. Where
// others publish on their own, it may say that they have a subject, and that they have stopped.
func (s *season) requireNoStrangers() {
	s.Helper()
	for _, st := range s.seats {
		for _, r := range append(st.ended, st.relay) {
			for line := range strings.Lines(r.Logs()) {
				isExpected := s.shared && (strings.Contains(line, "no more messages") || strings.Contains(line, problem.StreamShared.Message))
				// A survey that loses its connection names the check other_publisher, and has found nothing.
				isUnchecked := strings.Contains(line, problem.NotChecked.Message)
				// With rows, the application cancels rows by marking them. The statement that records this can lose its connection.
				isAboutMarks := s.rows && strings.Contains(line, "record another publisher's marks")
				if strings.Contains(line, "publisher") && !isExpected && !isUnchecked && !isAboutMarks {
					s.Errorf("nobody but relays publishes, and one says: %s", line)
				}
			}
		}
	}
}

// sampleOnce makes sure that the last slot was looked at.
func (s *season) sampleOnce() {
	s.Helper()
	s.query(s.sampler.look)
}

// awaitArrival waits until the event is in the stream. If its arrivalDeadline expires and required is set, the test fails.
func (s *season) awaitArrival(id string, required bool) {
	s.Helper()
	written := s.backlog
	if s.writers != nil {
		written += int(s.writers.rows.Load())
	}
	began := time.Now()
	deadline := newArrivalDeadline(began, written, s.witness.countEvents())
	for ; !s.witness.has(id); time.Sleep(10 * time.Millisecond) {
		s.requireAlive()
		now := time.Now()
		deadline.extend(now, s.witness.countEvents())
		if now.Before(deadline.at) {
			continue
		}
		if required {
			s.Fatalf("event %s is still not stored after %s; the backlog drained by %d of %d events",
				id, time.Since(began).Round(time.Second), deadline.drained, deadline.backlog)
		}
		return
	}
	if waited := time.Since(began); waited > recovery {
		s.Logf("event %s arrived after %s, with a backlog of %d at the start", id, waited.Round(time.Second), deadline.backlog)
	}
}

// awaitPassed waits until the relay has published what the publication skipped. A marker doesn't wait
// for that: it can be stored before the relay looks at the publication.
func (s *season) awaitPassed() {
	s.Helper()
	if len(s.gaps) == 0 {
		return
	}
	wait := testenv.StartProgram(s.T, s.relay.program, s.seats[0].env, "wait")
	if code := wait.Wait(recovery); code != 0 {
		s.Fatalf("outbox-relay wait: exit code %d: %s", code, wait.Logs())
	}
}

// awaitSwept waits until no row is pending that falls due in this season. The checker reports those that stay pending.
func (s *season) awaitSwept() {
	s.Helper()
	if !s.rows {
		return
	}
	deadline := time.Now().Add(recovery)
	for _, table := range s.writers.tables.all() {
		isWaiting := `select exists (select from ` + table + ` where ` + s.marker().isPending + ` and (` + s.dueTime() + ` > now() + $1::interval) is not true)`
		for ; ask[bool](s, isWaiting, nearSchedule) && time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
			s.requireAlive()
		}
	}
}

// stopRelays ends the relays in order, the one that works last: then all that
// is stored is recorded and confirmed.
func (s *season) stopRelays() {
	s.Helper()
	worker := s.worker()
	for _, st := range s.seats {
		if st != worker {
			st.terminate()
		}
	}
	worker.terminate()
}

// terminate stops the relay in order. One that has said nothing yet may not hear
// signals yet.
func (st *seat) terminate() {
	st.season.Helper()
	st.season.await("the relay to run", func() bool { return st.relay.Logs() != "" })
	if code := st.relay.Terminate(); code != 0 {
		st.season.Fatalf("exit code %d after SIGTERM", code)
	}
}

// awaitWitness waits until the witness has seen the stream to its end. What was
// delivered to a consumer of a work queue that did not get it comes again later.
func (s *season) awaitWitness() {
	s.Helper()
	last := s.stream().State.LastSeq
	testenv.Eventually(s.T, "the witness to see the stream's end", func() bool {
		seen, _ := s.witness.progress()
		return seen >= last && (s.retention != consumed || s.unacknowledged() == 0)
	})
}

// unacknowledged is how many messages of a work queue the witness is still to get. The stream may have
// more: those that were acknowledged while its disk was full stay there, and are not delivered again.
func (s *season) unacknowledged() (messages int) {
	s.Helper()
	s.jetStream("read the witness's state", func(ctx context.Context) error {
		consumer, err := s.nats.js.Consumer(ctx, streamName, durable)
		if err == nil {
			messages = int(consumer.CachedInfo().NumPending) + consumer.CachedInfo().NumAckPending
		}
		return err
	})
	return messages
}

func (p plan) readRows(ctx context.Context, conn *pgx.Conn, tables []string) ([]row, error) {
	var each []string
	for _, table := range tables {
		each = append(each, `select id::text, `+p.marker().state+`, published_at from `+table+` where `+notHistory)
	}
	rows, _ := conn.Query(ctx, strings.Join(each, " union all "))
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) (one row, err error) {
		var published *time.Time
		err = r.Scan(&one.id, &one.status, &published)
		if published != nil {
			one.published = *published
		}
		return one, err
	})
}
