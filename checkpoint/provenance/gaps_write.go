package provenance

import (
	"context"
	"slices"
	"time"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// gapStateSQL is an SQL expression that collects all JSON keys about gaps into one text. It needs a jsonb column named "facts".
const gapStateSQL = `pg_catalog.jsonb_build_array(facts -> 'losses', facts -> 'holes', facts -> 'missed', facts -> 'returns', facts -> 'slot_gap',
	facts -> 'consumers_ahead', facts -> 'incidents', facts -> 'accepted', facts -> 'repaired', facts -> 'incidents_accepted')::text`

// changeGaps is the guarded write that records or closes gaps. It reads the facts, and calls plan with them and with the timestamp for a
// new gap. plan returns the fields to update, or nil.
//
// The relay and an operator's command can call this at the same time. So the update takes effect only if nobody has changed the gaps in
// between. Otherwise changeGaps starts again.
func (r *Record) changeGaps(ctx context.Context, plan func(present *Record, at time.Time) (*Facts, error)) error {
	for {
		present, err := Read(ctx, r.conn, r.tables)
		if err != nil {
			return err
		}
		changed, err := plan(present, present.chooseGapTime(present.Now.At))
		if err != nil || changed == nil {
			return err
		}
		tag, err := r.conn.Exec(ctx, `update `+r.tables.Kept(postgres.CheckpointsTable)+` set facts = facts || $2 where slot = $1 and `+gapStateSQL+` = $3`,
			r.tables.Slot, changed, present.gapState)
		if err != nil || tag.RowsAffected() > 0 {
			return fault.Wrap(err, "record the facts of slot %s", r.tables.Slot)
		}
		if err := r.checkWritable(ctx, present); err != nil {
			return err
		}
	}
}

// checkWritable is called after an update of the checkpoint has changed no row. It returns nil if a concurrent write explains that.
// Otherwise a trigger or policy has blocked the update, and it returns an error.
func (r *Record) checkWritable(ctx context.Context, present *Record) error {
	again, err := Read(ctx, r.conn, r.tables)
	if err != nil || again.gapState != present.gapState {
		return err
	}
	return &fault.Error{What: "an update of the checkpoint has changed no row", Remedy: "remove the trigger or policy on " + postgres.CheckpointsTable + " that prevents it"}
}

// CloseGaps records that an operator has repaired or accepted the gaps up to a moment. It never closes a gap that was recorded after r was
// read.
func (r *Record) CloseGaps(ctx context.Context, action Resolution, until Moment) error {
	return r.changeGaps(ctx, func(present *Record, _ time.Time) (*Facts, error) {
		if present.hasUnseenGap(r.OpenGaps(), until.At) {
			return nil, &fault.Error{What: "the relay has recorded another gap while this command ran", Remedy: "run the command again"}
		}
		return new(r.planClosing(action, until)), nil
	})
}

// NoteLoss records that the stream has lost the messages after a sequence, up to the checkpoint. With 0, it has lost them all, and
// continues after the checkpoint. It can be repeated.
func (r *Record) NoteLoss(ctx context.Context, after uint64) error {
	return r.changeGaps(ctx, func(present *Record, at time.Time) (*Facts, error) {
		loss := Loss{First: after + 1, Last: present.Now.Sequence, At: at, Reused: after > 0}
		for _, earlier := range present.Losses {
			if !earlier.Reused && earlier.Last <= loss.Last {
				loss.First = max(loss.First, earlier.Last+1)
			}
		}
		isRepeated := slices.ContainsFunc(present.OpenGaps().Of(LostMessages), func(g Gap) bool { return g.First == loss.First && g.Last == loss.Last })
		if loss.First > loss.Last || isRepeated {
			return nil, nil
		}
		return &Facts{Losses: append(present.Losses, loss)}, nil
	})
}

// NoteMissed records that the relay continues without rows that its slot has missed. To verify, the tables join again at the next start.
func (r *Record) NoteMissed(ctx context.Context) error {
	if err := r.NoteOtherStreams(ctx); err != nil {
		return err
	}
	return r.changeGaps(ctx, func(_ *Record, at time.Time) (*Facts, error) { return &Facts{Missed: at}, nil })
}
