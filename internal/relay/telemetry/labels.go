package telemetry

import (
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
)

const (
	maxTypes      = 100     // aggregate types with their own counters: the column's values are unbounded, and labels must not be
	maxTables     = 50      // tables with their own counters
	maxLabelBytes = 100     // the longest value of a label
	others        = "other" // the label for all other values
)

// typeCounters counts the events of one aggregate type.
type typeCounters struct {
	published, bytes, parked, retried, alreadyStored prometheus.Counter
}

// tableCounters counts the events of one table.
type tableCounters struct{ published, parked prometheus.Counter }

// byLabel has counters for the first values of a label, and one set for all other values together. Safe for
// concurrent use. Looking up a known value takes no lock and allocates nothing, since it happens for each
// event.
type byLabel[C any] struct {
	most     int                           // values with counters of their own
	counters func(label string) *C         // makes them
	mu       sync.Mutex                    // held while a value is added
	known    atomic.Pointer[map[string]*C] // never changed, but replaced by a copy with one more value
	other    *C                            // for all values that have no counters of their own
}

func newByLabel[C any](most int, counters func(label string) *C) *byLabel[C] {
	b := &byLabel[C]{most: most, counters: counters, other: counters(others)}
	b.known.Store(&map[string]*C{})
	return b
}

// newByType returns the counters of the aggregate types.
func newByType(registry prometheus.Registerer) *byLabel[typeCounters] {
	vector := vectors(registry, "aggregate_type")
	published := vector("events_published_total", "Events that the stream acknowledged.")
	bytes := vector("events_published_bytes_total", "Bytes of the events that the stream acknowledged, payload and columns.")
	parked := vector("events_parked_total", "Events that can't be published as they are, recorded as failed.")
	retried := vector("events_retried_total", "Parked events that were stored after a retry.")
	alreadyStored := vector("events_already_stored_total", "Events that were found in the stream and not sent again.")
	return newByLabel(maxTypes, func(label string) *typeCounters {
		return &typeCounters{published(label), bytes(label), parked(label), retried(label), alreadyStored(label)}
	})
}

// newByTable returns the counters of the tables, for a relay of several.
func newByTable(registry prometheus.Registerer) *byLabel[tableCounters] {
	vector := vectors(registry, "table")
	published := vector("table_events_published_total", "Events of the table that the stream acknowledged.")
	parked := vector("table_events_parked_total", "Events of the table that can't be published as they are, recorded as failed.")
	return newByLabel(maxTables, func(label string) *tableCounters { return &tableCounters{published(label), parked(label)} })
}

// vectors returns a function that registers counters with a label, and returns the one for each of its values.
func vectors(registry prometheus.Registerer, label string) func(name, help string) func(value string) prometheus.Counter {
	return func(name, help string) func(string) prometheus.Counter {
		v := prometheus.NewCounterVec(prometheus.CounterOpts{Namespace: Namespace, Name: name, Help: help}, []string{label})
		registry.MustRegister(v)
		return func(value string) prometheus.Counter { return v.WithLabelValues(value) }
	}
}

// of returns the counters of a value. Nothing of value is kept.
func (b *byLabel[C]) of(value []byte) *C {
	known := *b.known.Load()
	if c := known[string(value)]; c != nil {
		return c
	}
	if len(known) >= b.most || len(value) == 0 {
		return b.other
	}
	return b.add(string(value))
}

// add adds counters for the value, unless somebody else has done so meanwhile or there are enough.
func (b *byLabel[C]) add(value string) *C {
	b.mu.Lock()
	defer b.mu.Unlock()
	known := maps.Clone(*b.known.Load())
	if c := known[value]; c != nil {
		return c
	}
	if len(known) >= b.most {
		return b.other
	}
	c := b.counters(label(value))
	known[value] = c
	b.known.Store(&known)
	return c
}

// label returns a value that Prometheus accepts: valid UTF-8, cut if it is long. A database
// with the encoding SQL_ASCII can hold other bytes.
func label(value string) string {
	if len(value) > maxLabelBytes {
		end := maxLabelBytes
		for end > 0 && !utf8.RuneStart(value[end]) {
			end--
		}
		value = value[:end] + "…"
	}
	return strings.ToValidUTF8(value, "\uFFFD")
}
