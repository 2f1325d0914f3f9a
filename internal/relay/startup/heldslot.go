package startup

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink/window"
)

// heldSlot is the slot while a start holds it. Postgres delivers events a second time only to a new walsender, so each
// lookahead ends by taking the slot again.
type heldSlot struct {
	conns *endpoints.Conns
	past  *Past
	// latest is replaced by restartReading, and by nothing else.
	latest hold
}

// restartReading takes the slot again, after a lookahead has read some events without publishing them. It fails if somebody has
// used or changed the slot in the moment without a reader. skipTo is 0, except for a lookahead that continues at that LSN.
func (s *heldSlot) restartReading(ctx context.Context, skipTo pglogrepl.LSN) error {
	// The server may not have noticed yet that the first connection is gone.
	for deadline := time.Now().Add(5 * time.Second); ; {
		next, err := s.takeOnNewConnection(ctx, skipTo)
		if err == nil {
			err = compareHolds(s.latest, next)
			s.latest = next
		}
		if !errors.Is(err, replication.ErrSlotInUse) || time.Now().After(deadline) {
			return err
		}
		if err := wait.For(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
}

func (s *heldSlot) takeOnNewConnection(ctx context.Context, skipTo pglogrepl.LSN) (hold, error) {
	s.conns.Walsender.Close()
	if err := s.conns.ConnectReplication(ctx); err != nil {
		return hold{}, err
	}
	return takeSlot(ctx, s.conns, s.past, skipTo, s.latest.recordedBefore)
}

// compareHolds returns an error if something has happened between two holds of the slot that voids the findings of the first.
func compareHolds(before, after hold) error {
	switch {
	case after.checkpoint.Sequence != before.checkpoint.Sequence, after.plan.Rewind != nil: // the stream has gone back
		return fmt.Errorf("%w meanwhile", window.ErrForgotten)
	case after.epoch != before.epoch+1: // the other relay may have recreated the slot
		return fmt.Errorf("%w meanwhile", checkpoint.ErrSuperseded)
	case after.plan.Missed != "" && before.plan.Missed == "", after.plan.Confirmed > before.plan.Confirmed:
		return errclass.ErrMissed
	}
	return nil
}
