package sink

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"outbox-relay/sink/keyed"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

const (
	// requestRest is the pause before repeating a JetStream API request that has never succeeded. It is long because each
	// attempt has a cost: NATS logs a denied request, and an unanswered one blocks until it times out.
	requestRest = time.Minute
	// maxCandidates limits how many streams readCandidates inspects as possible targets of a NATS subject mapping.
	maxCandidates = 32
	// namesRequest is the key in streamFinder.requests for the request that lists all stream names. It is not a valid stream
	// name, so it can't collide with the other keys.
	namesRequest = route.AnyStream
)

// streamFinder looks up streams in JetStream on behalf of a keyed.Window. Only isSilent is safe for concurrent use.
type streamFinder struct {
	client *Client
	// requests remembers how earlier JetStream API requests ended. The key is the name of the requested stream, or the constant
	// namesRequest for listing all names.
	requests map[string]requestHistory
	// hasReadCandidates makes sure that readCandidates runs only once.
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

// try runs a JetStream API request, but avoids repeating one that seems hopeless. If a request has never succeeded, a denial or
// timeout can be cached for a while (requestRest). During that time, try returns the cached error.
//
// With OUTBOX_ON_NO_CONSUMER=publish, try marks transient errors as permanent, so that events don't wait for the API to
// recover. That setting lets events be sent without checking their stream's consumers.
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

// answer reads the streams of a question. candidates is the result of readCandidates, if the question has made it run.
func (f *streamFinder) answer(ctx context.Context, lookup *streamview.Lookup, q keyed.Question) (result keyed.Result, candidates []keyed.Reading) {
	var names []string
	result.Err = f.try(namesRequest, func() (err error) {
		names, err = lookup.ListNames(ctx, q.Pattern)
		f.isSilent.Store(errors.Is(err, context.DeadlineExceeded))
		return err
	})
	if result.Err == nil && len(names) == 0 && !f.hasReadCandidates && !f.client.config.IgnoresInterest {
		f.hasReadCandidates = true
		candidates = f.readCandidates(ctx, lookup)
	}
	names = slices.Concat(names, q.Streams)
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		result.Readings = append(result.Readings, f.readStream(ctx, lookup, name))
	}
	return result, candidates
}

func (f *streamFinder) readStream(ctx context.Context, lookup *streamview.Lookup, name string) keyed.Reading {
	reading := keyed.Reading{Name: name}
	reading.Err = f.try(name, func() (err error) {
		reading.Stream, err = lookup.ReadStream(ctx, name)
		return err
	})
	return reading
}

// readCandidates prefetches the settings of streams that could be the target of a NATS subject mapping. It returns only streams
// with interest retention whose subjects all have consumers.
//
// Prefetching avoids duplicates. With interest retention, even a dropped message gets an ack. So the relay trusts an ack only
// if it knew of a consumer beforehand, and otherwise sends the event again.
func (f *streamFinder) readCandidates(ctx context.Context, lookup *streamview.Lookup) (candidates []keyed.Reading) {
	// Ignore an error, since this prefetch is optional. At worst, an event is sent twice.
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
