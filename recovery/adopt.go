package recovery

import (
	"outbox-relay/internal/adoption"
	"outbox-relay/internal/base/route"
)

// Move says what separates an outbox from its stream after one of them has moved.
type Move struct {
	Rows   bool // the rows and the checkpoint come from another Postgres cluster
	Stream bool // the checkpoint names the stream by another name
	Owner  bool // the stream belongs to the relay of another cluster, or to another slot
}

// moved compares the checkpoint with the server and the configuration. Decide refuses what differs, and Adopt
// is there to change it.
func (f Facts) moved() Move {
	was, now := f.Checkpoint.Stream, f.Outbox.Stream
	isOwn := was != route.AnyStream && now != route.AnyStream // a start changes the mode by itself
	return Move{Rows: f.Checkpoint.SystemID != f.Server.SystemID, Stream: isOwn && was != now}
}

// Adopt returns what has moved, if the outbox can continue in the configured stream. All facts must be
// known. owned says that the stream belongs to this relay, or to none. The error is a *fault.Error.
//
// The rows and the checkpoint of a copy show what was published up to the copy. What the other relay has
// published since is in the stream, behind the checkpoint's sequence.
func Adopt(f Facts, owned bool) (Move, error) {
	known := adoption.Facts{Checkpoint: f.Checkpoint, Database: adoption.Database{SystemID: f.Server.SystemID, KeepsRows: f.Outbox.Keep},
		Slot: adoption.Slot{Name: f.Outbox.Slot}, Stream: adoption.Stream{Name: f.Outbox.Stream, Loss: f.Forgotten()}}
	if cp := f.Checkpoint; cp != nil {
		known.Move = adoption.Move(f.moved())
		if s := f.Stream; s != nil {
			known.Stream.Last = s.Last
			known.Stream.Content = adoption.JudgeContent(known.Stream.Loss, cp.MessageID != "" && !s.Gone)
		}
	}
	// Without flags, the stream's owner doesn't change the verdict.
	_, err := adoption.Decide(known, adoption.Request{})
	known.Move.Owner = !owned && f.Checkpoint != nil
	return Move(known.Move), err
}
