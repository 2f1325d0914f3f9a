package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/route"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/internal/store/rowread"
	"outbox-relay/internal/streamview"
	"outbox-relay/outbox"
	"outbox-relay/sink"
)

// ourStreams are the streams that the commands show: the relay's own or, with OUTBOX_STREAM_MODE=any, those that have acknowledged its events
// or have the subject of a recent row.
type ourStreams struct {
	names   []string
	origin  string // of this outbox's messages; empty: the stream has no other outbox's
	samples []routedSample
	err     error // why they could not be found
}

// routedSample is a subject of the rows, with what becomes of its messages.
type routedSample struct {
	rowread.SubjectSample
	stream   string   // empty: none has the subject
	patterns []string // the subjects of that stream
	obstacle error    // why its events would wait; nil: they wouldn't
}

func (a Admin) usesAnyStream() bool { return a.Sink.Stream.Name == route.AnyStream }

// withStreams returns an Admin that finds our streams over this connection, and only once.
func (a Admin) withStreams(conn *pgx.Conn) Admin {
	a.streams = newCache(func(ctx context.Context) (ourStreams, time.Duration) { return a.findStreams(ctx, conn), time.Hour })
	return a
}

// streamsValid is for how long the page and the metrics show the same streams at least.
const streamsValid = 5 * time.Second

// connectAndFindStreams is findStreams on a connection of its own.
func (a Admin) connectAndFindStreams(ctx context.Context) (ours ourStreams, validFor time.Duration) {
	began := time.Now()
	a.onlyReads, a.inspects = true, true
	err := a.use(ctx, outbox.CensusSettings(), func(conn *pgx.Conn) error {
		ours = a.findStreams(ctx, conn)
		return nil
	})
	ours.err = cmp.Or(err, ours.err)
	return ours, min(restAfter(began, streamsValid), surveyInterval)
}

// listStreams asks the servers only with OUTBOX_STREAM_MODE=any.
func (a Admin) listStreams(ctx context.Context) ourStreams {
	switch {
	case !a.usesAnyStream():
		return ourStreams{names: []string{a.Sink.Stream.Name}}
	case a.streams != nil:
		return a.streams.get(ctx)
	}
	ours, _ := a.connectAndFindStreams(ctx)
	return ours
}

// findStreams leaves out the rows of a table that can't be read, which other checks report.
func (a Admin) findStreams(ctx context.Context, conn *pgx.Conn) (ours ourStreams) {
	var acknowledged []string
	if cp, err := checkpoint.NewStore(conn, a.Table).Read(ctx); err == nil {
		facts, err := provenance.Read(ctx, conn, a.Table)
		if err != nil {
			return ourStreams{err: err}
		}
		acknowledged, ours.origin = facts.Streams, sink.StreamConfig{SystemID: cp.SystemID, Slot: a.Table.Slot}.Origin()
	}
	samples, _ := rowread.SampleSubjects(ctx, conn, a.Table, a.Sink.Message)
	ours.err = a.useStream(ctx, func(view *streamview.Stream) error {
		lookup := view.NewLookup()
		if _, err := lookup.ListNames(ctx, cmp.Or(a.Sink.Stream.Subjects, streamview.AnySubject)); err != nil {
			return err
		}
		for _, name := range acknowledged {
			if stream, err := lookup.ReadStream(ctx, name); err != nil || stream.Subjects != nil { // otherwise it was deleted
				ours.names = append(ours.names, name)
			}
		}
		for _, sample := range samples {
			ours.addSample(ctx, lookup, sample)
		}
		return nil
	})
	slices.Sort(ours.names)
	ours.names = slices.Compact(ours.names)
	return ours
}

func (o *ourStreams) addSample(ctx context.Context, lookup *streamview.Lookup, sample rowread.SubjectSample) {
	stream, err := lookup.FindStream(ctx, sample.Subject)
	routed := routedSample{SubjectSample: sample, obstacle: err}
	if stream != nil {
		routed.stream, routed.patterns, routed.obstacle = stream.Name, stream.Subjects, cmp.Or(err, stream.Check(sample.Subject))
		o.names = append(o.names, stream.Name)
	}
	o.samples = append(o.samples, routed)
}

// findObstacle describes the first subject whose events would wait, among those with or without a pending row; nil: there is none.
func (o *ourStreams) findObstacle(isPending bool) *fault.Error {
	for _, sample := range o.samples {
		if sample.obstacle != nil && sample.IsPending == isPending {
			f := *fault.Of(sample.obstacle)
			f.What = fmt.Sprintf("events on %s, such as %s, can't be published: %s", quote.Cut(sample.Subject), quote.Cut(sample.ID), f.What)
			return &f
		}
	}
	return nil
}

// useEachStream is useStream for each of our streams. One that fails doesn't hide the others.
func (a Admin) useEachStream(ctx context.Context, do func(*streamview.Stream) error) error {
	ours := a.listStreams(ctx)
	if ours.err != nil {
		return ours.err
	}
	return a.useStream(ctx, func(view *streamview.Stream) (err error) {
		for _, name := range ours.names {
			err = errors.Join(err, do(view.Named(name).OfOrigin(ours.origin)))
		}
		return err
	})
}

// useStream lends a reader of the stream to do, on a connection of its own that logs nothing.
func (a Admin) useStream(ctx context.Context, do func(*streamview.Stream) error) error {
	connecting, cancel := context.WithTimeout(ctx, 2*streamTimeout)
	defer cancel()
	client, err := sink.Connect(connecting, a.Sink, slog.New(slog.DiscardHandler))
	if err != nil {
		return err
	}
	defer client.Close()
	return do(client.View())
}
