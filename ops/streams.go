package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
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
	// unreadable has the streams that have acknowledged events, and that the user can't read. They aren't among names.
	unreadable []string
	err        error // why they could not be found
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
	if errors.Is(ours.err, streamview.ErrDenied) { // the NATS server logs each denial
		return ours, time.Minute
	}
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
	var facts provenance.Facts
	if cp, err := checkpoint.NewStore(conn, a.Table).Read(ctx); err == nil {
		recorded, err := provenance.Read(ctx, conn, a.Table)
		if err != nil {
			return ourStreams{err: err}
		}
		facts = recorded.Facts
		ours.origin = sink.StreamConfig{SystemID: cp.SystemID, Slot: a.Table.Slot}.Origin()
	}
	samples, _ := rowread.SampleSubjects(ctx, conn, a.Table, a.Sink.Message)
	ours.err = a.useStream(ctx, func(view *streamview.Stream) error {
		lookup := view.NewLookup()
		_, err := lookup.ListNames(ctx, cmp.Or(a.Sink.Stream.Subjects, streamview.AnySubject))
		if route.IsTransient(err) {
			return err
		}
		for _, sample := range samples {
			ours.addSample(ctx, lookup, sample, facts.Mappings)
		}
		if err != nil {
			return err
		}
		for _, name := range facts.Streams {
			ours.addAcknowledging(ctx, lookup, name, facts.Mappings)
		}
		return nil
	})
	slices.Sort(ours.names)
	ours.names = slices.Compact(ours.names)
	return ours
}

// addAcknowledging adds a stream that has acknowledged events, unless it was deleted.
func (o *ourStreams) addAcknowledging(ctx context.Context, lookup *streamview.Lookup, name string, mappings []route.Mapping) {
	isRemote := slices.ContainsFunc(mappings, func(m route.Mapping) bool { return m.Stream == name && m.IsRemote })
	switch _, err := lookup.ReadStream(ctx, name); {
	case !route.IsUnreadable(err):
		o.names = append(o.names, name)
	case isRemote || !errors.Is(err, route.ErrNotInAccount):
		o.unreadable = append(o.unreadable, name)
	}
}

func (o *ourStreams) addSample(ctx context.Context, lookup *streamview.Lookup, sample rowread.SubjectSample, mappings []route.Mapping) {
	routed := routedSample{SubjectSample: sample}
	streams, err := lookup.FindStreams(ctx, sample.Subject, mappings)
	if !route.IsUnreadable(err) { // otherwise the relay just sends the event
		routed.obstacle = err
	}
	for _, stream := range streams {
		routed.obstacle = cmp.Or(routed.obstacle, stream.Check(sample.Subject))
		if stream.Has(sample.Subject) {
			routed.stream = stream.Name
			routed.patterns = stream.Subjects
			o.names = append(o.names, stream.Name)
		}
	}
	o.samples = append(o.samples, routed)
}

// namedSubjects is how many more subjects findObstacle names after the first.
const namedSubjects = 5

// findObstacle describes the first subject whose events would wait, among those with or without a pending row, and names some
// others. It returns nil if there is none.
func (o *ourStreams) findObstacle(isPending bool) *fault.Error {
	first := slices.IndexFunc(o.samples, func(s routedSample) bool { return s.obstacle != nil && s.IsPending == isPending })
	if first < 0 {
		return nil
	}
	sample := o.samples[first]
	f := *fault.Of(sample.obstacle)
	f.What = fmt.Sprintf("events on %s, such as %s, can't be published: %s", quote.Cut(sample.Subject), quote.Cut(sample.ID), f.What)
	if errors.Is(sample.obstacle, route.ErrNoStream) {
		f.What += ", unless NATS maps or imports it"
	}
	var others []string
	for _, other := range o.samples {
		subject := quote.Cut(other.Subject)
		if other.obstacle != nil && other.Subject != sample.Subject && !slices.Contains(others, subject) {
			others = append(others, subject)
		}
	}
	if len(others) > namedSubjects {
		others = append(others[:namedSubjects], "and more")
	}
	if len(others) > 0 {
		f.What += " (nor can those on " + strings.Join(others, ", ") + ")"
	}
	return &f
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
