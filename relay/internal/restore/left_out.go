package restore

// Answer is the answer to a question that the data may leave open.
type Answer int

// These are the answers.
const (
	Unknown Answer = iota
	No
	Yes
)

// PendingRows describes the pending rows of one table, after a move to another cluster. The new slot doesn't deliver any of them.
type PendingRows struct {
	IsUnreadable bool
	Exist        bool
	// KeepsPublished is true for OUTBOX_AFTER_PUBLISH=keep, where a published row stays pending.
	KeepsPublished bool
	// HasOldRows is true if the old relay has skipped the rows from before its first start, as with OUTBOX_BACKFILL=false.
	HasOldRows bool
	// HasNewRow says whether a row was created after the old relay's first start. With KeepsPublished, the question is whether a row
	// was created after the old relay's stop.
	HasNewRow Answer
	// HasRowAfterPublished says whether a row is newer than the oldest of the recently published rows. With KeepsPublished, it must be
	// newer than all of them.
	HasRowAfterPublished Answer
}

// Judge returns Lost if a row is pending that the old relay should have published.
func (p PendingRows) Judge() Verdict {
	switch {
	case p.IsUnreadable:
		return Unchecked
	case !p.Exist:
		return Intact
	case !p.KeepsPublished && !p.HasOldRows, p.HasNewRow == Yes:
		return Lost
	case p.HasNewRow == No && !p.KeepsPublished:
		// With keep, an older row can still be unpublished, since its transaction may have committed after the relay's stop.
		return Intact
	case p.HasRowAfterPublished == Yes:
		return Lost
	case p.HasRowAfterPublished == No, p.HasNewRow == No:
		return Intact
	}
	return Unchecked
}
