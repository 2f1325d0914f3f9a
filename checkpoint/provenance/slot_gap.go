package provenance

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/outbox"
)

// SlotGap is a time whose WAL no relay has read. Its rows are published from the table, but its events without a row are lost.
// Nobody knows whether it had any.
type SlotGap struct {
	// From is when the checkpoint last advanced, and To when the gap was found.
	From time.Time `json:"from"`
	To   time.Time `json:"to"`
}

func (g SlotGap) String() string {
	return fmt.Sprintf("events may be lost, since the slot was replaced or advanced: no relay has read the calls of outbox_emit from %s "+
		"(earlier, if the relay was behind) to %s UTC, if there were any",
		g.From.UTC().Format(time.DateTime), g.To.UTC().Add(time.Second).Format(time.DateTime))
}

// NoteEmitted records that the outbox has events without a row.
func (r *Record) NoteEmitted(ctx context.Context) error {
	if r.HasEmitted {
		return nil
	}
	return r.store(ctx, Facts{HasEmitted: true})
}

// Standstill says since when the checkpoint has been at an LSN. The checkpoint's own time doesn't show that, since each start
// and each adoption renews it, even if the slot can't be read.
type Standstill struct {
	Confirmed pglogrepl.LSN `json:"confirmed"`
	Since     time.Time     `json:"since"`
}

// lastAdvanced returns when the checkpoint has reached its LSN.
func (f *Facts) lastAdvanced(cp record.Checkpoint) time.Time {
	if cp.Confirmed != 0 && cp.Confirmed == f.Standstill.Confirmed {
		return f.Standstill.Since
	}
	return cp.UpdatedAt
}

// NoteStandstill keeps the time of the checkpoint's last advance. Call it before a write that doesn't advance the checkpoint.
func (r *Record) NoteStandstill(ctx context.Context, cp record.Checkpoint) error {
	if !r.HasEmitted || cp.Confirmed == r.Standstill.Confirmed {
		return nil
	}
	return r.store(ctx, Facts{Standstill: Standstill{Confirmed: cp.Confirmed, Since: cp.UpdatedAt}})
}

// NoteSlotGap records that the WAL from this checkpoint until now is skipped. If the outbox has emitted, that is a gap. An open
// gap grows, so this can be repeated.
func (r *Record) NoteSlotGap(ctx context.Context, cp record.Checkpoint) error {
	return r.changeGaps(ctx, func(present *Record, at time.Time) (*Facts, error) {
		changed := &Facts{WALSkipped: present.Now.At}
		if present.HasEmitted {
			changed.SlotGap = &SlotGap{From: present.lastAdvanced(cp), To: at}
		}
		for _, open := range present.OpenGaps().Of(UnreadWAL) {
			changed.SlotGap = &SlotGap{From: open.SlotGap.From, To: at}
		}
		return changed, nil
	})
}

// NoteReturn adds a table to Facts.Returns, unless it is new to the relay.
func (r *Record) NoteReturn(ctx context.Context, t outbox.Table) error {
	if r.Find(t) == nil {
		return nil
	}
	return r.changeGaps(ctx, func(present *Record, at time.Time) (*Facts, error) {
		returns := map[string]time.Time{}
		maps.Copy(returns, present.Returns)
		returns[t.String()] = at
		return &Facts{Returns: returns}, nil
	})
}

// AnnounceLoss is for a command that is about to change the stream so that its loss no longer shows. If the command fails, it may
// have had the wrong NATS, so this isn't a loss yet. The next start decides that by the stream that it finds.
func (r *Record) AnnounceLoss(ctx context.Context) error {
	return r.store(ctx, Facts{IsLossAnnounced: new(true)})
}

// HasAnnouncedLoss reports whether AnnounceLoss was called, and ResolveAnnouncedLoss was not.
func (f *Facts) HasAnnouncedLoss() bool { return f.IsLossAnnounced != nil && *f.IsLossAnnounced }

// ResolveAnnouncedLoss ends an announcement, if there is one. If the loss is real, it calls NoteLoss first.
func (r *Record) ResolveAnnouncedLoss(ctx context.Context, isReal bool, after uint64) error {
	if !r.HasAnnouncedLoss() {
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
func (r *Record) NoteBackfillOrdered(ctx context.Context, isOrdered bool) error {
	return r.store(ctx, Facts{IsBackfillOrdered: &isOrdered})
}

// HasOrderedBackfill returns the value of IsBackfillOrdered.
func (f *Facts) HasOrderedBackfill() bool { return f.IsBackfillOrdered != nil && *f.IsBackfillOrdered }
