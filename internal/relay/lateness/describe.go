package lateness

import (
	"fmt"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/problem"
	"outbox-relay/sink/route"
)

const (
	// longQueue is how many events must wait for one of their aggregate before that explains a delay.
	longQueue = 10
	// largeSpill is how many bytes Postgres must have spilled before that explains a delay.
	largeSpill = 1 << 20
)

// Clues are the observations that can explain a delay.
type Clues struct {
	// Blocker is a problem on the board that holds events up, or nil.
	Blocker *problem.Problem
	// Lock describes a lock that the relay waits for, or is empty.
	Lock string
	// Unacknowledged is the number of events in flight.
	Unacknowledged int
	// Queued is how many of them wait for the oldest, because they have its aggregate.
	Queued int
	// HasAggregateID says whether the oldest has one.
	HasAggregateID bool
	// IsWaitingForSQL says that the relay has an event to send, and isn't reading from the slot.
	IsWaitingForSQL bool
	// IsSessionNew says that most of the delay is from before the session.
	IsSessionNew bool
	// IsTableAsIs is true with OUTBOX_TABLE_LAYOUT=as-is.
	IsTableAsIs bool
}

// Describe returns the words for a reading that is over the limit.
func Describe(r Reading, c Clues) *fault.Error {
	if r.Bulk == "" {
		cause, remedy := explain(r, c)
		return &fault.Error{What: describeSymptom(r) + ": " + cause, Remedy: remedy}
	}
	f := &fault.Error{Remedy: problem.BulkUnderWay.Remedy,
		What: fmt.Sprintf("a %s is advancing, and new events wait for it: the relay is %s behind", r.Bulk, round(max(r.Event, r.UnreadWAL, r.Sweep)))}
	if c.Queued >= longQueue {
		cause, remedy := explainQueue(c)
		f.What += "; " + cause
		f.Remedy = "if that is too slow, " + remedy
	}
	return f
}

func describeSymptom(r Reading) string {
	switch {
	case r.Event > Limit:
		return fmt.Sprintf("events are %s late", round(r.Event))
	case r.UnreadWAL > Limit:
		return fmt.Sprintf("the relay is %s behind in WAL, so events may be late", round(r.UnreadWAL))
	}
	return fmt.Sprintf("the sweep hasn't caught up for %s, so rows that are due may be late", round(r.Sweep))
}

// explain names the cause if that is known. Otherwise it says what was seen, and where to look.
func explain(r Reading, c Clues) (cause, remedy string) {
	awaitsPostgres := c.IsWaitingForSQL || max(r.Event, r.UnreadWAL) <= Limit
	switch {
	case c.Blocker != nil:
		return c.Blocker.Kind.Message, c.Blocker.Fault().PrintableRemedy()
	case c.Queued >= longQueue:
		return explainQueue(c)
	case c.IsSessionNew:
		return "the relay has just begun a session", "none needed if it catches up; if its sessions keep ending, its log says why"
	case c.Unacknowledged > 0:
		return "the relay waits for acks of NATS",
			"check the network to NATS, and the load and disks of its servers; publish_duration_seconds in the metrics shows how long an ack takes"
	case awaitsPostgres && c.Lock != "":
		return c.Lock, problem.TableLocked.Remedy
	case awaitsPostgres:
		return "the relay waits for Postgres",
			"see in pg_stat_activity what the applications \"outbox-relay …\" wait for, and check the network to Postgres"
	case r.SpilledBytes >= largeSpill:
		return fmt.Sprintf("Postgres seems to decode a large transaction, perhaps of other tables (it has spilled %d MiB to disk)", r.SpilledBytes>>20),
			"wait, and don't restart the relay or Postgres: the decoding would begin again. pg_stat_replication_slots shows the spill. " +
				"To prevent such delays, write in smaller transactions. To shorten them, wait until the relay has caught up, and then restart it with " +
				"the parameter logical_decoding_work_mem=1GB in OUTBOX_POSTGRES_URL, but only if the Postgres server can spare over 1 GB of memory"
	}
	return "the slot delivers slowly or not at all, for no known reason",
		"see in pg_stat_activity what the slot's walsender does, and check the load of Postgres, the network to it, and the relay's CPU. " +
			"If the walsender is busy, don't restart the relay: the decoding would begin again"
}

func explainQueue(c Clues) (cause, remedy string) {
	if c.HasAggregateID {
		return "many events have the same aggregate id, and go one per round trip to NATS",
			"give events whose order doesn't matter different aggregate ids, or run the relay closer to NATS"
	}
	return "events without an aggregate id go one per round trip to NATS", route.AdviseAggregateID(c.IsTableAsIs)
}

// round rounds down, in such steps that a text changes rarely.
func round(d time.Duration) time.Duration {
	if d < 5*time.Minute {
		return d.Truncate(5 * time.Second)
	}
	return d.Truncate(time.Minute)
}
