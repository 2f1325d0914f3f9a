package recovery

import (
	"fmt"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/transit"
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
	cp := f.Checkpoint
	if cp == nil {
		return Move{}, &fault.Error{What: "the copy has no checkpoint: without it, the relay can't know which pending rows are already in the stream",
			Remedy: fmt.Sprintf("copy the tables outbox_relay_* together with %s; or start with a new stream: set OUTBOX_STREAM and OUTBOX_SUBJECT", f.Outbox.Table)}
	}
	m := f.moved()
	m.Owner = !owned
	if forgotten := f.Forgotten(); forgotten != "" {
		return m, &fault.Error{What: forgotten, Remedy: "point OUTBOX_STREAM, OUTBOX_NATS_URL and OUTBOX_NATS_DOMAIN to the stream that has these messages; if they are lost, pass --stream-lost"}
	}
	switch {
	case m.Stream && cp.Phase != record.Creating && (cp.MessageID == "" || f.Stream.Gone):
		return m, &fault.Error{What: fmt.Sprintf("stream %s no longer has message %d, which would show that it is stream %s", f.Outbox.Stream, cp.Sequence, cp.Stream),
			Remedy: "check OUTBOX_STREAM; if this stream is a copy, pass --stream-end"}
	case m.Rows && f.Outbox.Keep && (!transit.StoppedCleanly(*cp) || f.Stream.Last != cp.Sequence):
		return m, &fault.Error{What: fmt.Sprintf("with OUTBOX_AFTER_PUBLISH=keep the rows don't show what was published, and the copy was made before the other relay had stopped: the stream ends at sequence %d, and the checkpoint is at %d",
			f.Stream.Last, cp.Sequence), Remedy: "stop the other relay, make the copy again, and adopt that"}
	}
	return m, nil
}
