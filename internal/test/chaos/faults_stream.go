package chaos

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/test/testenv"
)

func notConsumed(p plan) bool { return p.retention != consumed }

// purgeable reports whether messages may be taken away. Where others publish to the stream, the
// relay can't tell whose they were, and stops.
func purgeable(p plan) bool { return notConsumed(p) && !p.shared }

var streamFaults = []fault{
	{name: "stream purged", on: stream | slot, fits: purgeable, strike: func(s *season) injury {
		s.purge()
		return injury{}
	}},
	{name: "stream purged with the relay killed", on: relay | stream | slot, fits: purgeable, strike: func(s *season) injury {
		back := s.killRelays()
		s.purge()
		return injury{0, back}
	}},
	{name: "messages expired with the relay killed", on: relay | stream | slot, fits: purgeable, strike: expireAll},
	{name: "stream full", on: stream, strike: fillUp},
	{name: othersPublish, on: stream, slow: true, weight: 8, prepare: (*season).meetOthers, strike: publishBeside,
		fits: func(p plan) bool { return p.shared }},
	{name: "stream takes smaller messages", on: stream | postgres, weight: often, strike: takeLess},
}

// purge takes away what the witness has seen.
func (s *season) purge() {
	s.Helper()
	seen, _ := s.witness.progress()
	s.jetStream("purge the stream", func(ctx context.Context) error {
		stream, err := s.nats.js.Stream(ctx, streamName)
		if err != nil {
			return err
		}
		return stream.Purge(ctx, jetstream.WithPurgeSequence(seen+1))
	})
	s.removedUpTo = seen
}

// awaitRemovalNoticed waits until the relay has recorded that the purged or expired messages are gone. If a single NATS server
// restarted before that, the relay would take them for lost, and send their events again, as docs/limits.md says.
func (s *season) awaitRemovalNoticed() {
	s.Helper()
	if s.removedUpTo == 0 || clustered(s.plan) {
		return
	}
	s.await("the relay to notice the removed messages", func() bool {
		return ask[bool](s, `select stream_sequence >= $2 and not exists (
				select from outbox_relay_recent
				where slot = $1
					and int8multirange(int8range(first_sequence, last_sequence, '[]')) - deleted - lost && int8range(0, $2, '[]'))
			from outbox_relay_checkpoints where slot = $1`, s.database.slot, int64(s.removedUpTo))
	})
}

// expireAll lets everything expire while no relay runs, once the witness has
// seen it.
func expireAll(s *season) injury {
	s.Helper()
	back := s.killRelays()
	s.awaitWitness()
	old := s.stream().Config.MaxAge
	s.configure(func(c *jetstream.StreamConfig) { c.MaxAge = duplicateWindow })
	testenv.Eventually(s.T, "all messages expired", func() bool { return s.stream().State.Msgs == 0 })
	s.removedUpTo = s.stream().State.LastSeq
	s.configure(func(c *jetstream.StreamConfig) { c.MaxAge = old })
	return injury{0, back}
}

// headroom is what a stream still takes before it is full, in bytes: more than
// arrives while its limit is set.
const headroom = 512 << 10

// fillUp gives the stream a limit just above its size and waits until it takes
// no more, or for some seconds where messages leave it.
func fillUp(s *season) injury {
	s.Helper()
	size := int64(s.stream().State.Bytes)
	s.configure(func(c *jetstream.StreamConfig) { c.MaxBytes, c.Discard = size+headroom, jetstream.DiscardNew })
	last, still := uint64(0), 0
	for until := time.Now().Add(10 * time.Second); still < 5 && time.Now().Before(until); time.Sleep(200 * time.Millisecond) {
		now := s.stream().State.LastSeq
		if still++; now != last {
			last, still = now, 0
		}
	}
	return injury{s.between(0, 2000), func() {
		s.configure(func(c *jetstream.StreamConfig) { c.MaxBytes, c.Discard = -1, jetstream.DiscardOld })
	}}
}

func (s *season) configure(change func(*jetstream.StreamConfig)) {
	s.Helper()
	config := s.stream().Config
	change(&config)
	s.jetStream("change the stream's configuration", func(ctx context.Context) error {
		_, err := s.nats.js.UpdateStream(ctx, config)
		return err
	})
}

const othersPublish = "others publish to the stream"

// besides is the subject of those who publish to the stream besides the relay.
const besides = "audit.login"

// meetOthers lets the relay see a message of others while it has nothing in flight. One that
// comes among many events lets some overtake others, which the relay doesn't promise to prevent.
// From the first one until a minute after the last, it does.
func (s *season) meetOthers() {
	s.Helper()
	resume := s.writers.pause()
	defer resume()
	s.configure(func(c *jetstream.StreamConfig) {
		if !slices.Contains(c.Subjects, besides) {
			c.Subjects = append(c.Subjects, besides)
		}
	})
	s.awaitArrival(s.insertMarker(), true)
	s.jetStream("take a message of others", func(ctx context.Context) error {
		_, err := s.nats.js.Publish(ctx, besides, nil)
		return err
	})
	s.awaitArrival(s.insertMarker(), true)
}

// publishBeside lets others publish for some seconds.
func publishBeside(s *season) injury {
	ctx, cancel := context.WithCancel(s.Context())
	var others sync.WaitGroup
	others.Go(func() {
		for wait.For(ctx, time.Second/200) == nil {
			_ = s.nats.nc.Publish(besides, nil)
		}
	})
	return injury{s.between(2000, 5000), func() { cancel(); others.Wait() }}
}

// Events have less than usual bytes, but for those of the type large, which have more.
const (
	usual = 2000
	large = "large"
)

// takeLess has the stream refuse what is larger than usual, while such events are on their way.
func takeLess(s *season) injury {
	s.Helper()
	s.insertLarge()
	s.configure(func(c *jetstream.StreamConfig) { c.MaxMsgSize = usual })
	s.insertLarge()
	return injury{s.between(0, 3000), func() {
		s.Helper()
		s.insertLarge()
		s.configure(func(c *jetstream.StreamConfig) { c.MaxMsgSize = -1 })
	}}
}

// insertLarge inserts some large events among others.
func (s *season) insertLarge() {
	s.Helper()
	s.inTransaction(func(ctx context.Context, tx pgx.Tx) error {
		_, err := tx.Exec(ctx, `insert into events (aggregate_type, event_type, payload)
			select 'order', case when i % 10 = 0 then $2 else 'paid' end, to_jsonb(repeat('x', case when i % 10 = 0 then $3 else 10 end))
			from generate_series(1, $1) i`, 1+s.random.IntN(200), large, 2*usual)
		return err
	})
}
