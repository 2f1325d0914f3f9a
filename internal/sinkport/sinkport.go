// Package sinkport has the interfaces between a sender and its session that package sink can't export, since its API must not grow.
// One side finds them by a type assertion. The other side asserts at compile time that it implements them.
package sinkport

import (
	"context"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/sink/window"
)

// QueueingSender is the sender of OUTBOX_STREAM_MODE=any, in which an event waits for the previous one of its aggregate.
// The methods are documented at keyed.Window.
type QueueingSender interface {
	CountQueued() (events int, hasAggregateID bool)
	DropQueued()
}

// Inspector is a sender's listener that also looks for damage in streams. The methods are documented in relay/internal/audit.
type Inspector interface {
	InspectOwnStream(context.Context, OwnStream) error
	InspectEnd(context.Context, OwnStream) error
	InspectConsumers(ctx context.Context, stream string, budget time.Duration)
	NoteStored(window.Stored)
	NoteOmitted(commit pglogrepl.LSN)
	ListStreams() []string
}

// OwnStream is the sender's knowledge of its stream with OUTBOX_STREAM_MODE=own.
type OwnStream struct {
	IsClustered bool
	// HasOtherPublishers is true if other clients have published to the stream lately, or if the stream has a subject that the relay never
	// uses.
	HasOtherPublishers bool
	// Acknowledged is the highest sequence in an ack that Inspector.NoteStored hasn't got yet, or 0.
	Acknowledged uint64
	// ResendsUntil is the highest sequence that the sender is about to fill again with the same event.
	ResendsUntil uint64
}

// InspectionBudget returns how long inspections may hold up events, from when their stream can take them. A cluster gets the
// time of an election, since a stream can have its leader before its consumers do.
func InspectionBudget(isClustered bool) time.Duration {
	if isClustered {
		return 10 * time.Second
	}
	return 2 * time.Second
}
