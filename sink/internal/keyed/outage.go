package keyed

import (
	"slices"
	"time"

	"outbox-relay/internal/base/route"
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
