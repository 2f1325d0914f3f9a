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
	// requestRest is the pause before repeating a request that has never succeeded. NATS logs each denied request, and an
	// unanswered one costs a timeout.
	requestRest = time.Minute
	// maxCandidates is the largest number of streams that readCandidates reads.
	maxCandidates = 32
	// namesRequest is the key in streamFinder.requests for the request that lists stream names. It is not a valid stream name.
	namesRequest = route.AnyStream
)

// streamFinder looks up streams in JetStream on behalf of a keyed.Window. Only isSilent is safe for concurrent use.
type streamFinder struct {
	client *Client
	// requests remembers the results of earlier requests. Its keys are stream names, and namesRequest.
	requests map[string]requestHistory
	// hasReadCandidates says that readCandidates has run.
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

// try runs a JetStream API request. If a request that has never succeeded is denied or times out, its error may be cached for
// requestRest, and is then returned without a new request.
//
// With OUTBOX_ON_NO_CONSUMER=publish, try treats a transient error as permanent (route.MarkUnreadable), so that events don't
// wait for the lookup.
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

// readCandidates returns the streams that have interest retention and consumers for all their subjects. A subject mapping in
// NATS could lead an event to one of them, so they are read in advance.
//
// If such a stream were still unknown when it acknowledges an event, the relay would have to assume that the event was dropped,
// and would send a duplicate.
func (f *streamFinder) readCandidates(ctx context.Context, lookup *streamview.Lookup) (candidates []keyed.Reading) {
	// Ignore an error. At worst, one event is sent twice.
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
