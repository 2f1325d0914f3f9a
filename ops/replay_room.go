package ops

import (
	"context"
	"errors"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/streamview"
)

// checkRoom refuses to publish so many rows again if that would push unread messages out of the stream. With force it only warns.
// It also says what a stream delivers again whose consumers remove its messages, and reports whether it is one.
func (a Admin) checkRoom(ctx context.Context, stream *streamview.Stream, n int64, force bool) (isConsumed bool, err error) {
	if n == 0 {
		return false, nil
	}
	info, err := stream.Info(ctx)
	if err != nil {
		return false, err
	}
	if isConsumed = info.Config.Retention != jetstream.LimitsPolicy; isConsumed {
		printLine(a.Err, "Stream %s is a work queue or keeps messages by interest: its consumers get up to %s again, also events that they have acknowledged.", stream.Name, rows(n))
	}
	unread, limit := stream.CountEvicted(ctx, info, uint64(n))
	if unread == 0 {
		return isConsumed, nil
	}
	harm := fmt.Sprintf("publishing %s can push unread messages (about %s) out of stream %s, which discards old messages at its %s", rows(n), grouped(int64(unread)), stream.Name, limit)
	if force {
		printLine(a.Err, "Warning: %s.", harm)
		return isConsumed, nil
	}
	return isConsumed, fmt.Errorf("%w: %s: let the consumers catch up, raise the limit, choose fewer rows, or pass --force", errNoRoom, harm)
}

var errNoRoom = errors.New("nothing was replayed")

// checkRoomForReplay is checkRoom for a command that also works without NATS.
func (a Admin) checkRoomForReplay(ctx context.Context, n int64, force bool) error {
	err := a.useEachStream(ctx, func(stream *streamview.Stream) error {
		_, err := a.checkRoom(ctx, stream, n, force)
		return err
	})
	if err != nil && !errors.Is(err, errNoRoom) {
		printLine(a.Err, "Warning: the stream's limits were not checked, so the replay may push out unread messages: %s", err)
		return nil
	}
	return err
}
