package provenance

import (
	"context"
	"fmt"
	"time"
)

// SlotGap is a time whose WAL no relay has read. Its rows are published from the table, but its events without a row are lost.
type SlotGap struct {
	// From is when the checkpoint was last written, and To when the gap was found.
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

func (g SlotGap) String() string {
	return fmt.Sprintf("the slot was lost or moved, and with it the unpublished events of outbox_emit from %s (earlier, if the relay was behind) to %s UTC",
		g.From.UTC().Format(time.DateTime), g.To.UTC().Add(time.Second).Format(time.DateTime))
}

// OpenSlotGap returns the gap unless it is accepted. No repair closes it.
func (f *Facts) OpenSlotGap() *SlotGap {
	if f.SlotGap == nil || !f.SlotGap.To.After(f.Accepted.At) {
		return nil
	}
	return f.SlotGap
}

// NoteEmitted records that the outbox has events without a row.
func (r *Record) NoteEmitted(ctx context.Context) error {
	if r.HasEmitted || !r.CanStore {
		return nil
	}
	return r.store(ctx, Facts{HasEmitted: true})
}

// NoteSlotGap records a gap from that time until now, if the outbox has emitted. An open gap grows, so this can be repeated.
func (r *Record) NoteSlotGap(ctx context.Context, from time.Time) error {
	if !r.HasEmitted {
		return nil
	}
	if open := r.OpenSlotGap(); open != nil {
		from = open.From
	}
	return r.store(ctx, Facts{SlotGap: &SlotGap{From: from, To: r.Now.At}})
}

// AnnounceLoss is for a command that is about to change the stream so that its loss no longer shows. If the command fails, it may
// have had the wrong NATS, so this isn't a loss yet. The next start decides that by the stream that it finds.
func (r *Record) AnnounceLoss(ctx context.Context) error {
	if !r.CanStore {
		return nil
	}
	return r.store(ctx, Facts{IsLossAnnounced: new(true)})
}

// ResolveAnnouncedLoss ends an announcement, if there is one. If the loss is real, it calls NoteLoss first.
func (r *Record) ResolveAnnouncedLoss(ctx context.Context, isReal bool, after uint64) error {
	if r.IsLossAnnounced == nil || !*r.IsLossAnnounced {
		return nil
	}
	if isReal {
		if err := r.NoteLoss(ctx, after); err != nil {
			return err
		}
	}
	return r.store(ctx, Facts{IsLossAnnounced: new(false)})
}

// NoteBackfillOrdered sets Facts.IsBackfillOrdered.
func (r *Record) NoteBackfillOrdered(ctx context.Context) error {
	if !r.CanStore {
		return nil
	}
	return r.store(ctx, Facts{IsBackfillOrdered: true})
}
