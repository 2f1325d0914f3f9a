package sink

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/streamview"
	"outbox-relay/sink/internal/keyed"
)

const (
	// requestRest is the pause before repeating a JetStream API request that has never succeeded. It is long because each
	// attempt has a cost: NATS logs a denied request, and an unanswered one blocks until it times out.
	requestRest = time.Minute
	// maxCandidates limits how many streams are read in advance, in case a NATS subject mapping sends events to one of them.
	maxCandidates = 32
	// namesRequest stands for the request that lists stream names, as a key in streamFinder.requests. The other keys are stream
	// names, and no stream can have this name.
	namesRequest = route.AnyStream
)

// streamFinder looks up streams in JetStream on behalf of a keyed.Window. Only isSilent is safe for concurrent use.
type streamFinder struct {
	client *Client
	// requests remembers how earlier JetStream API requests ended. The key is the name of the requested stream, or the constant
	// namesRequest for listing all names.
	requests map[string]requestHistory
	// hasReadCandidates is true once the streams to which a NATS subject mapping might send events have been read. That is done only once.
	hasReadCandidates bool
	// isSilent is true if the latest request to list stream names timed out, so the next one may take long, too.
	isSilent atomic.Bool
	// warned is the set of unreadable streams for which a warning was already logged.
	warned map[string]bool
}

type requestHistory struct {
	hasWorked bool
	// failure is the request's last error. Until restsUntil, it is returned instead of sending the request again.
	failure    error
	restsUntil time.Time
}

func newStreamFinder(client *Client) *streamFinder {
	return &streamFinder{client: client, requests: map[string]requestHistory{}, warned: map[string]bool{}}
}

// try runs a JetStream API request, unless the request is paused. A request can be paused for the duration requestRest if it is
// denied or times out, and has never succeeded. During the pause, try returns the last error.
//
// Events normally wait until a transient error has passed, so that their stream's consumers can be checked.
// OUTBOX_ON_NO_CONSUMER=publish needs no such check, so try then marks transient errors as permanent.
func (f *streamFinder) try(key string, request func() error) error {
	history := f.requests[key]
	if time.Now().Before(history.restsUntil) {
		return history.failure
	}
	err := request()
	isDenied := errors.Is(err, streamview.ErrDenied)
	if route.IsTransient(err) && f.client.config.IgnoresInterest && !isDenied {
		err = route.MarkUnreadable(err)
	}
	mayRest := route.IsUnreadable(err) && (isDenied || errors.Is(err, context.DeadlineExceeded))
	switch {
	case err == nil:
		f.requests[key] = requestHistory{hasWorked: true}
	case mayRest && !history.hasWorked:
		f.requests[key] = requestHistory{failure: err, restsUntil: time.Now().Add(requestRest)}
	}
	return err
}

func (f *streamFinder) answer(ctx context.Context, lookup *streamview.Lookup, q keyed.Question) (result keyed.Result) {
	var names []string
	result.Err = f.try(namesRequest, func() (err error) {
		names, err = lookup.ListNames(ctx, q.Pattern)
		f.isSilent.Store(errors.Is(err, context.DeadlineExceeded))
		return err
	})
	if result.Err == nil && len(names) == 0 && !f.hasReadCandidates && !f.client.config.IgnoresInterest {
		f.hasReadCandidates = true
		result.Readings = f.readCandidates(ctx, lookup)
	}
	names = slices.Concat(names, q.Streams)
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		result.Readings = append(result.Readings, f.readStream(ctx, lookup, name))
	}
	return result
}

func (f *streamFinder) readStream(ctx context.Context, lookup *streamview.Lookup, name string) keyed.Reading {
	reading := keyed.Reading{Name: name}
	reading.Err = f.try(name, func() (err error) {
		reading.Stream, err = lookup.ReadStream(ctx, name)
		return err
	})
	return reading
}

// readCandidates reads streams in advance, in case a NATS subject mapping sends events to one of them. It returns those that
// have interest retention, and consumers for all their subjects.
//
// This avoids duplicates. A stream with interest retention acknowledges a message even if it drops it for lack of a consumer.
// So the relay sends the event again, unless it knew beforehand that the stream had a consumer.
func (f *streamFinder) readCandidates(ctx context.Context, lookup *streamview.Lookup) (candidates []keyed.Reading) {
	// Ignore an error. Reading the streams in advance only saves the relay from sending an event twice.
	names, _ := lookup.ListNames(ctx, streamview.AnySubject)
	for _, name := range names[:min(len(names), maxCandidates)] {
		reading := f.readStream(ctx, lookup, name)
		if route.IsTransient(reading.Err) {
			break
		}
		if reading.Err == nil && reading.Stream.NeedsInterest && reading.Stream.KeepsAll() {
			candidates = append(candidates, reading)
		}
	}
	return candidates
}

// warnOfUnreadable logs one warning for each stream whose retention is unknown.
func (f *streamFinder) warnOfUnreadable(streams []*route.Stream) {
	for _, s := range streams {
		if s.Unreadable == nil || f.warned[s.Name] || f.client.config.IgnoresInterest {
			continue
		}
		f.warned[s.Name] = true
		f.client.log.Warn("interest is unchecked: the stream can't be read", "stream", s.Name, "reason", s.Unreadable,
			"remedy", "none needed, unless it has interest retention: then it drops events that have no consumer yet, so create the consumers first")
	}
}
