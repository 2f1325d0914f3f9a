package restore

// Answer is yes, no, or unknown.
type Answer int

// Unknown is the zero value. It means that the rows don't have the data to answer the question.
const (
	Unknown Answer = iota
	No
	Yes
)

// PendingRows describes the pending rows of one table, after a move to another cluster. The new slot doesn't deliver any of them.
type PendingRows struct {
	IsUnreadable bool
	Exist        bool
	// StaysPending is true if a row stays pending after it is published, as with OUTBOX_AFTER_PUBLISH=keep.
	StaysPending bool
	// SkipsBackfill is true if the old relay didn't publish the rows from before its first start, as with OUTBOX_BACKFILL=false.
	SkipsBackfill bool
	// HasNewRow says whether a pending row was created after a cutoff time. The cutoff is the old relay's stop if StaysPending is true,
	// and otherwise its first start.
	HasNewRow Answer
	// HasRowAfterPublished says whether a pending row is newer than the rows that were published recently, which suggests that the relay
	// has missed it. See inspect.SummarizePending for the exact comparison.
	HasRowAfterPublished Answer
}

// Judge returns Lost if a row is pending that the old relay should have published.
func (p PendingRows) Judge() Verdict {
	switch {
	case p.IsUnreadable:
		return Unchecked
	case !p.Exist:
		return Intact
	case !p.StaysPending && !p.SkipsBackfill, p.HasNewRow == Yes:
		return Lost
	case p.HasNewRow == No && !p.StaysPending:
		// All pending rows were created before the relay's first start, so the relay never had to publish them.
		return Intact
	case p.HasRowAfterPublished == Yes:
		return Lost
	case p.HasRowAfterPublished == No, p.HasNewRow == No:
		return Intact
	}
	return Unchecked
}
