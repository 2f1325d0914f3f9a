package facts

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/relay/rowread"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
	"outbox-relay/sink/streamview"
)

// Routes says which streams get our events. With OUTBOX_STREAM_MODE=own, it has only the first three fields and one name.
type Routes struct {
	// IsOwn and IsExclusive stand for OUTBOX_STREAM_MODE=own and OUTBOX_STREAM_EXCLUSIVE.
	IsOwn, IsExclusive bool
	// Patterns cover all subjects of the outbox. There are none if a column has the whole subject.
	Patterns []string
	// Names are our streams: those that have acknowledged events, or have the subject of a recent row.
	Names []string
	// Expected has the streams that overlap Patterns, as long as Names is empty. The first events will go there.
	Expected []string
	// Unreadable has those of our streams that the user can't read. They aren't among Names.
	Unreadable []string
	// Origin describes the messages of this outbox. It is zero if the streams have no other outbox's messages.
	Origin   streamview.Origin
	Mappings []route.Mapping
	Samples  []Sample
	// Subjects has the present subjects of each readable stream that has acknowledged events. A deleted stream has none.
	Subjects map[string][]string
	// Former has the subjects that these streams have had, and have no more.
	Former []FormerSubject
}

// Sample is a subject of the rows, with the fate of its messages.
type Sample struct {
	Rows rowread.SubjectSample
	// Patterns are the subjects of the stream that has this one. It is nil if no stream is known to have it.
	Patterns []string
	// Obstacle says why its events would wait, or is nil.
	Obstacle error
}

// FormerSubject is a subject that one of our streams has given up, or was deleted with.
type FormerSubject struct {
	Stream, Pattern string
	IsStreamDeleted bool
	// IsGuess says that the stream's subjects weren't recorded, so Pattern has all of ours.
	IsGuess bool
	// HasSuccessor says that some stream has a part of the pattern now; all of it, if that is a guess.
	HasSuccessor bool
}

// OwnRoutes returns the routes of a relay with a stream of its own.
func OwnRoutes(stream sink.StreamConfig) Routes {
	return Routes{IsOwn: true, IsExclusive: stream.Exclusive, Patterns: strings.Fields(stream.Subjects), Names: []string{stream.Name}}
}

func (r *reader) findRoutes(ctx context.Context) (Routes, error) {
	s := r.set
	stream := s.Settings.Sink().Stream
	if s.Settings.UsesOwnStream() {
		return OwnRoutes(stream), nil
	}
	routes := Routes{Patterns: strings.Fields(stream.Subjects), Subjects: map[string][]string{}}
	progress, err := s.Progress(ctx)
	if err != nil {
		return routes, err
	}
	if cp := progress.Checkpoint; cp != nil {
		routes.Origin.ID = sink.StreamConfig{SystemID: cp.SystemID, Slot: s.Settings.Relay.Table.Slot}.Origin()
	}
	record, err := s.Record(ctx)
	if err != nil {
		return routes, err
	}
	if names := record.SourceNames; names != nil {
		routes.Origin.Source = s.Settings.Relay.Source.Expand(provenance.SourceNames{Database: "{database}", Slot: names.Slot})
		routes.Origin.Database = names.Database
	}
	samples, _ := s.Samples(ctx) // other checks report a table that can't be read
	err = s.AskNATS(ctx, func(ctx context.Context, client *sink.Client) error {
		return routes.lookUp(ctx, client.View().NewLookup(), record.Facts, samples)
	})
	return routes, err
}

// widestPattern matches every subject of the outbox.
func (r Routes) widestPattern() string {
	if len(r.Patterns) == 1 {
		return r.Patterns[0]
	}
	return streamview.AnySubject
}

func (r *Routes) lookUp(ctx context.Context, lookup *streamview.Lookup, recorded provenance.Facts, samples []rowread.SubjectSample) error {
	r.Mappings = recorded.Mappings
	overlapping, err := lookup.ListNames(ctx, r.widestPattern())
	if route.IsTransient(err) {
		return err
	}
	for _, sample := range samples {
		r.addSample(ctx, lookup, sample)
	}
	if err != nil {
		return err
	}
	for _, name := range recorded.Streams {
		r.addAcknowledging(ctx, lookup, name)
		if err := r.addFormerSubjects(ctx, lookup, name, recorded.Subjects); err != nil {
			return err
		}
	}
	slices.Sort(r.Names)
	r.Names = slices.Compact(r.Names)
	slices.Sort(r.Unreadable)
	r.Unreadable = slices.Compact(r.Unreadable)
	if len(r.Names) == 0 && len(r.Patterns) == 1 {
		r.Expected = slices.DeleteFunc(slices.Clone(overlapping), func(name string) bool { return slices.Contains(r.Unreadable, name) })
	}
	return nil
}

func (r *Routes) addSample(ctx context.Context, lookup *streamview.Lookup, rows rowread.SubjectSample) {
	sample := Sample{Rows: rows}
	streams, err := lookup.FindStreams(ctx, rows.Subject, r.Mappings)
	if route.IsUnreadable(err) { // the relay just sends the event
		r.addUnreadable(ctx, lookup, rows.Subject)
	} else {
		sample.Obstacle = err
	}
	for _, stream := range streams {
		sample.Obstacle = cmp.Or(sample.Obstacle, stream.Check(rows.Subject))
		if stream.Has(rows.Subject) {
			sample.Patterns = stream.Subjects
			r.Names = append(r.Names, stream.Name)
		}
	}
	r.Samples = append(r.Samples, sample)
}

// addUnreadable adds the stream of a subject, if the user may list that stream but not read it.
func (r *Routes) addUnreadable(ctx context.Context, lookup *streamview.Lookup, subject string) {
	names, _ := lookup.ListNames(ctx, subject) // lookUp reports that no stream can be listed
	for _, name := range names {
		if _, err := lookup.ReadStream(ctx, name); route.IsUnreadable(err) {
			r.Unreadable = append(r.Unreadable, name)
		}
	}
}

// addAcknowledging adds a stream that has acknowledged events.
func (r *Routes) addAcknowledging(ctx context.Context, lookup *streamview.Lookup, name string) {
	isRemote := slices.ContainsFunc(r.Mappings, func(m route.Mapping) bool { return m.Stream == name && m.IsRemote })
	switch stream, err := lookup.ReadStream(ctx, name); {
	case err == nil:
		r.Names = append(r.Names, name)
		r.Subjects[name] = stream.Subjects
	case route.IsTransient(err):
		r.Names = append(r.Names, name)
	case errors.Is(err, route.ErrNotInAccount) && !isRemote:
		r.Subjects[name] = nil
	default:
		r.Unreadable = append(r.Unreadable, name)
	}
}

// addFormerSubjects compares a stream with its recorded subjects. If a deleted stream has no record, it may have had any of ours.
func (r *Routes) addFormerSubjects(ctx context.Context, lookup *streamview.Lookup, name string, recorded map[string][]string) error {
	present, isRead := r.Subjects[name]
	if !isRead {
		return nil
	}
	isDeleted := !slices.Contains(r.Names, name)
	earlier, isRecorded := recorded[name]
	if isDeleted && !isRecorded {
		earlier = []string{r.widestPattern()}
	}
	for _, pattern := range earlier {
		if route.MatchesAny(present, pattern) {
			continue
		}
		successors, err := lookup.ListNames(ctx, pattern)
		if err != nil {
			return err
		}
		former := FormerSubject{Stream: name, Pattern: pattern, IsStreamDeleted: isDeleted, IsGuess: !isRecorded, HasSuccessor: len(successors) > 0}
		if former.IsGuess && former.HasSuccessor {
			successor, err := lookup.ReadStream(ctx, successors[0]) // streams can't overlap, so one with the whole pattern is the only one
			former.HasSuccessor = err == nil && route.MatchesAny(successor.Subjects, pattern)
		}
		r.Former = append(r.Former, former)
	}
	return nil
}

func (r Routes) isMapped(stream string) bool {
	return slices.ContainsFunc(r.Mappings, func(m route.Mapping) bool { return m.Stream == stream })
}

func (r Routes) overlaps(pattern string) bool {
	return slices.ContainsFunc(r.Patterns, func(own string) bool { return route.Overlaps(own, pattern) })
}

// ListOrphans returns the former subjects on which an event of ours would find no stream.
func (r Routes) ListOrphans() (orphans []FormerSubject) {
	for _, former := range r.Former {
		mayBeOurs := r.overlaps(former.Pattern) || former.IsStreamDeleted && (len(r.Patterns) == 0 || r.isMapped(former.Stream))
		hasStrandedRow := slices.ContainsFunc(r.Samples, func(s Sample) bool {
			return !s.Rows.IsParked && errors.Is(s.Obstacle, route.ErrNoStream) && route.Overlaps(former.Pattern, s.Rows.Subject)
		})
		if hasStrandedRow || mayBeOurs && !former.HasSuccessor {
			orphans = append(orphans, former)
		}
	}
	return orphans
}

// SubjectsWithOrphans returns the subjects for the checkpoint's record. An orphan stays there until an operator retires it.
func (r Routes) SubjectsWithOrphans() map[string][]string {
	subjects := maps.Clone(r.Subjects)
	for _, orphan := range r.ListOrphans() {
		if orphan.IsGuess {
			delete(subjects, orphan.Stream)
			continue
		}
		subjects[orphan.Stream] = append(slices.Clip(subjects[orphan.Stream]), orphan.Pattern)
	}
	return subjects
}
