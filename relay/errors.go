package relay

import "outbox-relay/relay/internal/pipeline"

// HaltError says that the relay stopped before an event that can't be published as it is, because
// OUTBOX_ON_REJECT is halt. The event is neither published nor parked: the next start stops there again.
type HaltError struct {
	ID     string // of the event
	Reason string // why no message can carry it, or why the stream refuses it
}

func (e *HaltError) Error() string { return (*pipeline.Halt)(e).Error() }
