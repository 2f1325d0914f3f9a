package pipeline

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"outbox-relay/internal/event"
)

// maxRejected is the size of heldAggregates.rejected above which the next event calls awaitListed, which empties it.
const maxRejected = 8192

// heldAggregates is the set of aggregates that may have a hold. Its size doesn't depend on the number of followers. Safe for
// concurrent use.
type heldAggregates struct {
	mu sync.Mutex
	// listed has the aggregates whose entries are in Postgres, or will be once the barrier is down.
	listed map[event.Aggregate]struct{}
	// rejected has the id of each aggregate's first event that the sender has rejected. The sender may still have later ones.
	rejected map[event.Aggregate]string
	// lastRejected is the tracker's index of the last event that the sender has rejected.
	lastRejected uint64
	// size is the total length of both maps, for reading without the lock.
	size atomic.Int64
}

func (a *heldAggregates) change(edit func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	edit()
	a.size.Store(int64(len(a.listed) + len(a.rejected)))
}

func (a *heldAggregates) add(aggregate event.Aggregate) {
	a.change(func() { a.listed[aggregate] = struct{}{} })
}

func (a *heldAggregates) remove(aggregate event.Aggregate) {
	a.change(func() { delete(a.listed, aggregate) })
}

func (a *heldAggregates) addRejected(aggregate event.Aggregate, id string, index uint64) {
	a.change(func() {
		if _, hasEarlier := a.rejected[aggregate]; !hasEarlier {
			a.rejected[aggregate] = id
		}
		a.lastRejected = index
	})
}

// takeRejected moves the rejected aggregates to the listed ones, and returns lastRejected. The sender must be empty.
func (a *heldAggregates) takeRejected() (lastIndex uint64) {
	a.change(func() {
		for aggregate := range a.rejected {
			a.listed[aggregate] = struct{}{}
		}
		clear(a.rejected)
		lastIndex = a.lastRejected
	})
	return lastIndex
}

func (a *heldAggregates) has(aggregate event.Aggregate) bool {
	_, isRejected := a.findRejected(aggregate)
	return isRejected || a.isListed(aggregate)
}

func (a *heldAggregates) isListed(aggregate event.Aggregate) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, isListed := a.listed[aggregate]
	return isListed
}

func (a *heldAggregates) findRejected(aggregate event.Aggregate) (first string, isRejected bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	first, isRejected = a.rejected[aggregate]
	return first, isRejected
}

func (a *heldAggregates) countRejected() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.rejected)
}

func (a *heldAggregates) listAll() []event.Aggregate {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.AppendSeq(slices.Collect(maps.Keys(a.listed)), maps.Keys(a.rejected))
}
