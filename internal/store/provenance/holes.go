package provenance

import (
	"context"
	"fmt"
	"slices"
	"time"
)

// maxHoles bounds Facts.Holes, which is part of the checkpoint's row.
const maxHoles = 20

// Hole is a run of acknowledged messages that a stream lacks, although it has kept their sequences.
type Hole struct {
	First uint64    `json:"first"`
	Last  uint64    `json:"last"`
	At    time.Time `json:"at"`
}

func (h Hole) String() string {
	if h.First == h.Last {
		return fmt.Sprintf("the stream had acknowledged message %d, which is now lost or deleted", h.First)
	}
	return fmt.Sprintf("the stream had acknowledged messages %d to %d, which are now lost or deleted", h.First, h.Last)
}

// OpenHoles returns the holes that are neither repaired nor accepted.
func (f *Facts) OpenHoles() []Hole {
	return slices.DeleteFunc(slices.Clone(f.Holes), func(h Hole) bool { return !f.isOpen(h.At) })
}

// NoteHole records the missing sequences, without those that are accepted or in an open hole. It returns nil if none is left.
func (r *Record) NoteHole(ctx context.Context, first, last uint64) (*Hole, error) {
	hole := Hole{First: max(first, r.AcceptedSequence()+1), Last: last, At: r.Now.At}
	holes := r.OpenHoles()
	for _, known := range holes {
		if known.First <= hole.First && hole.First <= known.Last {
			hole.First = known.Last + 1
		}
	}
	if hole.First > hole.Last {
		return nil, nil
	}
	if !r.CanStore {
		return &hole, nil
	}
	// Keep only the newest maxHoles. That is safe, since a repair or an acceptance covers all holes.
	holes = append(holes[max(0, len(holes)+1-maxHoles):], hole)
	return &hole, r.store(ctx, Facts{Holes: holes})
}

// ForgetAcceptedSequence is for a change of the stream. The gaps that were accepted in the old one say nothing about the new one.
func (r *Record) ForgetAcceptedSequence(ctx context.Context) error {
	if r.Accepted.Sequence == 0 {
		return nil
	}
	r.Accepted.Sequence = 0
	return r.store(ctx, Facts{Accepted: r.Accepted})
}
