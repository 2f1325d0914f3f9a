package audit

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// A stream can take events while its messages can't be read: its cluster may lack a leader, or a link may not carry a large message.
// In most streams, a hole can still be found later. So the checkpoint lists the unfinished searches, and a job repeats them.

const (
	recheckPause = 2 * time.Second
	// maxSilentRechecks is how many reads of a message may go unanswered although its stream answers. The answer "not found" is
	// small, and would arrive. So the message probably exists and is too large, and each read may disconnect a leaf node.
	maxSilentRechecks = 2
)

// postpone logs why a message wasn't checked, and leaves it to Recheck. It does nothing if why is nil.
func (a *Auditor) postpone(ctx context.Context, last lastMessage, why error) error {
	if why == nil || last.sequence == 0 || ctx.Err() != nil {
		return nil
	}
	a.config.Report.Log.Info("continuing without checking the stream's last acknowledged message", "sequence", last.sequence, "error", why)
	if last.isForeign { // newer events would hide whether the checkpoint's event is missing
		return nil
	}
	return a.setUnchecked(ctx, last.sequence, true)
}

func (a *Auditor) setUnchecked(ctx context.Context, sequence uint64, isUnchecked bool) error {
	return a.config.UseFacts(ctx, func(ctx context.Context, facts *provenance.Record) error {
		a.mu.Lock()
		if isUnchecked {
			a.unchecked[sequence] = 0
		} else {
			delete(a.unchecked, sequence)
		}
		a.mu.Unlock()
		return facts.SetUnchecked(ctx, sequence, isUnchecked)
	})
}

// Recheck is the step of the job that finishes the postponed searches for holes, also those of earlier sessions.
func (a *Auditor) Recheck(ctx context.Context) (pause time.Duration, _ error) {
	a.mu.Lock()
	sequences := slices.Sorted(maps.Keys(a.unchecked))
	a.mu.Unlock()
	for _, sequence := range sequences {
		hole, isFinished := a.searchAgain(ctx, sequence)
		err := a.recordHole(ctx, hole)
		if errors.Is(err, errNotCompared) {
			return recheckPause, nil
		}
		if err != nil || !isFinished {
			return recheckPause, err
		}
		if err := a.setUnchecked(ctx, sequence, false); err != nil {
			return 0, err
		}
	}
	return recheckPause, nil
}

// searchAgain reads the message only if the stream's state allows a hole that can still be proven.
func (a *Auditor) searchAgain(ctx context.Context, sequence uint64) (_ provenance.Hole, isFinished bool) {
	if a.config.Checkpoint.Stream == route.AnyStream {
		return provenance.Hole{}, true
	}
	info, err := a.config.Client.View().Info(ctx)
	if err != nil {
		return provenance.Hole{}, errors.Is(err, streamview.ErrDenied)
	}
	if !canProveHole(info, sequence) {
		return provenance.Hole{}, true
	}
	hole, err := a.findHole(ctx, lastMessage{sequence: sequence})
	a.mu.Lock()
	defer a.mu.Unlock()
	if streamview.IsUnanswered(err) && a.config.Client.Connected() {
		a.unchecked[sequence]++
	}
	return hole, err == nil || errors.Is(err, streamview.ErrDenied) || a.unchecked[sequence] >= maxSilentRechecks
}

// canProveHole reports whether reading the sequence could reveal a hole. The stream must lack some message, and neither retention
// nor a newer message may be able to have removed this one.
func canProveHole(info jetstream.StreamInfo, sequence uint64) bool {
	mayBeReplaced := streamview.ReplacesMessages(info.Config) && info.State.LastSeq > sequence
	return streamview.MayHaveHole(info, sequence) && !mayBeReplaced
}
