package ops

import (
	"slices"
	"sync"
)

// recent keeps the last entries of a series, at most limit. Safe for concurrent use.
type recent[T any] struct {
	limit int
	// number returns the number of an entry, by which a page asks for those that it does not have yet. Each
	// entry must have a higher one than those before it.
	number func(T) int64
	// merge reports whether a new entry replaces an earlier one, and may change the new one. It may be nil.
	merge func(earlier T, latest *T) bool

	mu      sync.Mutex
	entries []T   // oldest first
	added   int64 // how many were ever added
}

// add keeps what entry returns, and drops the oldest entry if there are too many. entry gets the count of
// all entries that were ever added, this one included.
func (r *recent[T]) add(entry func(added int64) T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.added++
	latest := entry(r.added)
	if r.merge != nil {
		r.entries = slices.DeleteFunc(r.entries, func(earlier T) bool { return r.merge(earlier, &latest) })
	}
	if len(r.entries) == r.limit {
		r.entries = append(r.entries[:0], r.entries[1:]...)
	}
	r.entries = append(r.entries, latest)
}

// after returns the entries with a higher number, oldest first. The result is never nil, so that its JSON
// is a list.
func (r *recent[T]) after(number int64) []T {
	r.mu.Lock()
	defer r.mu.Unlock()
	later := []T{}
	for _, entry := range r.entries {
		if r.number(entry) > number {
			later = append(later, entry)
		}
	}
	return later
}
