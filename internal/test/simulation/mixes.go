package simulation

import (
	"slices"
	"time"
)

// Faults that any relay must survive.
var (
	ofRelays   = []Fault{killed, killed, frozen, walsenderEnds, answerLost}
	ofLinks    = []Fault{linkCut, linkCut, linkCut, stalled, stalled}
	everywhere = slices.Concat(ofRelays, ofLinks)
	// unheard is what no relay can see through if messages are consumed, too, unless each answer names its event.
	unheard = []Fault{acksLost, nobodyListens, otherAnswers}
)

// and returns the faults that any relay must survive, and others, each as often as it is named.
func and(more ...Fault) []Fault { return slices.Concat(everywhere, more) }

// Mixes are what can happen together.
var Mixes = []Mix{
	{Name: "nothing strikes", Events: 40, Within: 40 * time.Second},
	{Name: "nothing strikes, and the stream has replicas", Events: 40, Within: 40 * time.Second, Replicas: true, Consumers: true, Delete: true},
	{Name: "one relay", Events: 40, Faults: 8, Kinds: and(unheard...)},
	{Name: "quick consumers", Events: 40, Faults: 9, Kinds: and(purged, breaks, breaks), Consumers: true},
	{Name: "two relays", Events: 40, Faults: 9, Kinds: and(acksLost, nobodyListens, otherAnswers, acksHeld, acksHeld), Relays: 2, Synchronous: true, Locks: true},
	{Name: "replicas", Events: 40, Faults: 9, Kinds: and(newLeader, newLeader, newLeader, diskFull, acksLost, acksLost, nobodyListens, stalled), Relays: 2, Replicas: true, Consumers: true, Duplicates: 2 * time.Minute},
	{Name: "large events, retries and replays", Events: 40, Faults: 20, Kinds: []Fault{lowered, lowered, lowered, raised, retried, replayed, killed, killed, killed, linkCut, linkCut, stalled, frozen, answerLost}, Relays: 2, Sizes: 3},
	{Name: "large events and quick consumers", Events: 40, Faults: 20, Kinds: []Fault{lowered, lowered, lowered, raised, retried, killed, killed, killed, linkCut, linkCut, stalled, frozen, answerLost}, Sizes: 3, Consumers: true, Delete: true},
	{Name: "an event that closes the link", Events: 40, Faults: 7, Kinds: and(breaks, breaks), Uncarried: true},
	{Name: "ids used again", Events: 40, Faults: 7, Kinds: everywhere, Delete: true, Reused: true, Duplicates: 2 * time.Minute},
	{Name: "others on subjects of their own", Events: 40, Faults: 14, Kinds: and(apart, apart, apart, apart, apart, apart, breaks, breaks, breaks), Relays: 2},
	{Name: "a shared stream", Events: 40, Faults: 14, Kinds: and(apart, apart, apart, apart, apart, apart, breaks, acksLost), Relays: 2, Shared: true},
	{Name: "a shared stream with replicas", Events: 40, Faults: 14, Kinds: and(apart, apart, apart, apart, newLeader, newLeader, acksLost), Relays: 2, Replicas: true, Shared: true},
	{Name: "a shared stream and quick consumers", Events: 40, Faults: 10, Kinds: []Fault{apart, apart, apart, apart, acksLost, acksLost, linkCut, stalled, killed}, Consumers: true, Shared: true, Asks: true},
	{Name: "others on the relay's subjects", Events: 40, Faults: 12, Kinds: and(others, others, others, breaks, breaks, breaks)},
	{Name: "lost slots", Events: 40, Faults: 9, Kinds: and(slotGone, slotGone, crash, crash, republished, republished), Relays: 2, Locks: true},
	{Name: "lost slots and deleted rows", Events: 40, Faults: 9, Kinds: and(slotGone, slotGone, crash, crash), Delete: true},
	{Name: "failovers", Events: 40, Faults: 8, Kinds: and(failover, failover), Relays: 2, Standby: true},
	{Name: "failovers that lose a takeover", Events: 40, Faults: 12, Kinds: []Fault{failover, failover, walsenderEnds, walsenderEnds, walsenderEnds, stalled, stalled, linkCut, slotGone}, Relays: 2, Standby: true},
	{Name: "a relay that stays on the old primary", Events: 20, Faults: 1, Kinds: []Fault{takeoverLost}, Relays: 2},
	{Name: "a crash after a takeover", Events: 20, Faults: 1, Kinds: []Fault{briefTakeover}, Relays: 2},
	{Name: "a restored clean stop", Events: 20, Faults: 1, Kinds: []Fault{stopRestored}},
	{Name: "moves", Events: 40, Faults: 7, Kinds: and(moved), Relays: 2},
	{Name: "a stream that forgets", Events: 40, Faults: 8, Kinds: and(forgets, forgets, forgets), Relays: 2, Delay: 8 * syncInterval},
	{Name: "a stream that forgets, and quick consumers", Events: 40, Faults: 8, Kinds: and(forgets, forgets, forgets), Relays: 2, Consumers: true, Delay: 8 * syncInterval},
	{Name: "others and quick consumers", Events: 40, Faults: 14, Kinds: []Fault{others, others, apart, acksLost, acksLost, nobodyListens, otherAnswers, linkCut, killed, purged}, Consumers: true, Asks: true},
	{Name: "all of that", Events: 40, Faults: 10, Kinds: and(others, apart, otherAnswers, forgets, slotGone, purged, republished, failover), Relays: 2, Consumers: true, Standby: true, Asks: true},
	{Name: "rows that tell nothing", Events: 40, Faults: 8, Kinds: and(slotGone, republished, crash), Relays: 2, Keep: true, Asks: true},
}
