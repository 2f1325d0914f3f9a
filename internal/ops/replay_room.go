package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/dustin/go-humanize"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/ops/figure"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// subjectVisitor visits the subjects of the rows that are to be published again.
type subjectVisitor func(visit func(rowread.SubjectSample) error) error

// checkRoom refuses to publish so many rows again if that would push unread messages out of the stream. With force it only warns.
// It also says what a stream delivers again whose consumers remove its messages, and reports whether it is one.
func (a Admin) checkRoom(ctx context.Context, stream *streamview.Stream, n int64, subjects subjectVisitor, force bool) (isConsumed bool, err error) {
	if n == 0 {
		return false, nil
	}
	info, err := stream.Info(ctx)
	if err != nil {
		return false, err
	}
	isConsumed = info.Config.Retention != jetstream.LimitsPolicy
	if isConsumed {
		printLine(a.Err, "Stream %s is a work queue or keeps messages by interest: its consumers get up to %s again, also events that they have acknowledged.", stream.Name, figure.Rows(n))
	}
	unread, limit := stream.CountEvicted(ctx, info, uint64(n))
	if unread == 0 && info.Config.MaxMsgsPerSubject > 0 && !info.Config.DiscardNewPerSubject {
		added := map[string]uint64{}
		err := subjects(func(sample rowread.SubjectSample) error {
			if route.MatchesAny(info.Config.Subjects, sample.Subject) {
				added[sample.Subject] += uint64(sample.Rows)
			}
			return nil
		})
		if err != nil {
			return isConsumed, err
		}
		unread = stream.CountEvictedBySubject(ctx, info, added)
		limit = "max_msgs_per_subject"
	}
	if unread == 0 {
		return isConsumed, nil
	}
	harm := fmt.Sprintf("publishing %s can push unread messages (about %s) out of stream %s, which discards old messages at its %s", figure.Rows(n), humanize.Comma(int64(unread)), stream.Name, limit)
	if force {
		printLine(a.Err, "Warning: %s.", harm)
		return isConsumed, nil
	}
	return isConsumed, fmt.Errorf("%w: %s: let the consumers catch up, raise the limit, choose fewer rows, or pass --force", errNoRoom, harm)
}

var errNoRoom = errors.New("nothing was replayed")

// checkRoomForReplay is checkRoom for a command that also works without NATS.
func (a Admin) checkRoomForReplay(ctx context.Context, conn *pgx.Conn, chosen outbox.Selection, n int64, force bool) error {
	subjects := func(visit func(rowread.SubjectSample) error) error {
		return rowread.VisitChosenSubjects(ctx, conn, a.Table, chosen, a.Sink.Message, visit)
	}
	err := a.useStream(ctx, func(view *streamview.Stream) (err error) {
		byStream := map[string]int64{view.Name: n}
		if a.usesAnyStream() {
			byStream, err = a.countByStream(ctx, conn, view.NewLookup(), subjects, force)
		}
		for _, name := range slices.Sorted(maps.Keys(byStream)) {
			_, refused := a.checkRoom(ctx, view.Named(name), byStream[name], subjects, force)
			err = errors.Join(err, refused)
		}
		return err
	})
	if err != nil && !errors.Is(err, errNoRoom) {
		printLine(a.Err, "Warning: the stream's limits were not checked, so the replay may push out unread messages: %s", err)
		if a.usesAnyStream() {
			printLine(a.Err, "Check that a stream takes each of these rows: otherwise all new events wait until one does.")
		}
		return nil
	}
	return err
}

// countByStream counts the chosen rows by their streams. It refuses rows that would wait, since all new events wait for a replay. With
// force it only warns.
func (a Admin) countByStream(
	ctx context.Context, conn *pgx.Conn, lookup *streamview.Lookup, subjects subjectVisitor, force bool,
) (map[string]int64, error) {
	facts, err := provenance.Read(ctx, conn, a.Table)
	if err != nil {
		return nil, err
	}
	byStream := map[string]int64{}
	var harm string
	var unchecked error
	err = subjects(func(sample rowread.SubjectSample) error {
		streams, obstacle := lookup.FindStreams(ctx, sample.Subject, facts.Mappings)
		if errors.Is(obstacle, route.ErrNoStream) {
			obstacle = fmt.Errorf("%w; if NATS maps the subject to a stream, pass --force", obstacle)
		} else if obstacle != nil {
			unchecked = obstacle
			return nil
		}
		for _, stream := range streams { // a mapping may give all rows to any one of them
			if stream.Unreadable != nil {
				unchecked = fmt.Errorf("read stream %s: %w", stream.Name, stream.Unreadable)
				continue
			}
			obstacle = cmp.Or(obstacle, stream.Check(sample.Subject))
			if obstacle == nil && byStream[stream.Name] == 0 {
				usage, _ := a.usage(ctx, sink.StreamConfig{Name: stream.Name}) // checkRoom reports a stream that can't be read
				obstacle = usage.Fault
			}
			byStream[stream.Name] += sample.Rows
		}
		if obstacle != nil && harm == "" {
			harm = fmt.Sprintf("all new events would wait for the replayed ones on %s: %s", quote.Cut(sample.Subject), obstacle)
		}
		return nil
	})
	switch {
	case harm == "":
	case force:
		printLine(a.Err, "Warning: %s.", harm)
	default:
		return nil, fmt.Errorf("%w: %s; or choose other rows", errNoRoom, harm)
	}
	return byStream, cmp.Or(err, unchecked)
}

// usage connects to NATS for one question.
func (a Admin) usage(ctx context.Context, stream sink.StreamConfig) (sink.Usage, error) {
	client, err := sink.Connect(ctx, a.Sink, slog.New(slog.DiscardHandler))
	if err != nil {
		return sink.Usage{}, err
	}
	defer client.Close()
	return client.Usage(ctx, stream)
}
