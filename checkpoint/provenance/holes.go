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
	// MayBeginEarlier is true if the messages before First couldn't be checked.
	MayBeginEarlier bool `json:"may_begin_earlier,omitempty"`
}

func (h Hole) String() string {
	if h.MayBeginEarlier {
		return fmt.Sprintf("the stream had acknowledged message %d, which is now lost or deleted, perhaps with earlier ones", h.Last)
	}
	if h.First == h.Last {
		return fmt.Sprintf("the stream had acknowledged message %d, which is now lost or deleted", h.First)
	}
	return fmt.Sprintf("the stream had acknowledged messages %d to %d, which are now lost or deleted", h.First, h.Last)
}

// NoteHole records the missing sequences, without those that are accepted or in an open hole. It returns nil if none is left.
// If the hole was recorded earlier without its beginning, that record is replaced.
func (r *Record) NoteHole(ctx context.Context, found Hole) (added *Hole, _ error) {
	err := r.changeGaps(ctx, func(present *Record, at time.Time) (*Facts, error) {
		found.At = at
		holes := present.addHole(found)
		if holes == nil {
			added = nil
			return nil, nil
		}
		added = &holes[len(holes)-1]
		return &Facts{Holes: holes}, nil
	})
	return added, err
}

// addHole adds a range of missing messages to the open ranges, and returns them all. It adds only the part that isn't recorded yet, and
// returns nil if there is no such part.
func (f *Facts) addHole(hole Hole) (holes []Hole) {
	hole.First = max(hole.First, f.AcceptedSequence()+1)
	for _, known := range f.OpenGaps().Of(MissingMessages) {
		if known.Hole.MayBeginEarlier && !hole.MayBeginEarlier && known.Last == hole.Last {
			continue
		}
		if known.First <= hole.First && hole.First <= known.Last {
			hole.First = known.Last + 1
		}
		holes = append(holes, known.Hole)
	}
	if hole.First > hole.Last {
		return nil
	}
	// Keep only the newest maxHoles. That is safe, since a repair or an acceptance covers all holes.
	return append(holes[max(0, len(holes)+1-maxHoles):], hole)
}

// SetUnchecked adds a sequence to Facts.UncheckedMessages, or removes it. The list keeps the newest maxHoles.
func (r *Record) SetUnchecked(ctx context.Context, sequence uint64, isUnchecked bool) error {
	if slices.Contains(r.UncheckedMessages, sequence) == isUnchecked {
		return nil
	}
	all := slices.DeleteFunc(slices.Clone(r.UncheckedMessages), func(known uint64) bool { return known == sequence })
	if isUnchecked {
		all = append(all, sequence)
	}
	return r.store(ctx, Facts{UncheckedMessages: all[max(0, len(all)-maxHoles):]})
}

// ForgetAcceptedSequence is for a change of the stream. The gaps that were accepted in the old one say nothing about the new one.
func (r *Record) ForgetAcceptedSequence(ctx context.Context) error {
	if r.Accepted.Sequence == 0 {
		return nil
	}
	r.Accepted.Sequence = 0
	return r.store(ctx, Facts{Accepted: r.Accepted})
}
