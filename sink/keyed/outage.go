package keyed

import (
	"errors"
	"slices"
	"time"

	"outbox-relay/sink/route"
)

// FindOutage returns an error of JetStream if no event can flow, as without a quorum: the latest attempt to read each known stream
// has failed, and none has acknowledged an event lately. Otherwise it returns nil, and a failure may concern only one subject.
func (w *Window) FindOutage(now time.Time) error {
	outage := w.lookupErr
	for _, s := range slices.Concat(w.streams, w.stale) {
		outage = s.FiltersErr
		if !route.IsTransient(outage) || now.Sub(w.heard[s.Name].at) <= answerWait {
			return nil
		}
	}
	if !route.IsTransient(outage) {
		return nil
	}
	return outage
}

// MayBeCutOff reports whether the oldest event reaches no stream, although its subject probably has one. It serves a relay that
// can't look streams up, and is false for any other.
//
// The subject has a stream if one has acknowledged its events. Before the session's first ack, that is only assumed on a cluster.
func (w *Window) MayBeCutOff(isClustered bool) bool {
	m, cause := w.Oldest()
	isUnanswered := errors.Is(cause, ErrSilence) || errors.Is(cause, errNoResponders)
	if !isUnanswered || !route.IsUnreadable(w.lookupErr) {
		return false
	}
	return len(w.ListMappings(m.Pattern)) > 0 || isClustered && len(w.heard) == 0
}
