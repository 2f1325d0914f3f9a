package provenance

import (
	"cmp"
	"context"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"
)

// Blockage says why events wait at the relay that holds the slot. It is valid only while the same walsender reads the slot, and until it
// expires, so it outlives neither a crash nor a hang. Its times are in microseconds since 1970, by Postgres's clock.
type Blockage struct {
	Walsender int   `json:"walsender,omitempty"`
	Expires   int64 `json:"expires,omitempty"`
	// Problems is their list in JSON. As bytes it is stored in base64, which every encoding of a database has.
	Problems []byte `json:"problems,omitempty"`
}

// NoteBlockage records a blockage; a zero one ends it.
func (r *Record) NoteBlockage(ctx context.Context, b Blockage) error {
	if reflect.DeepEqual(*cmp.Or(r.Blockage, &Blockage{}), b) {
		return nil
	}
	return r.store(ctx, Facts{Blockage: &b})
}

// NoteFailedStart replaces Facts.FailedStart.
func (r *Record) NoteFailedStart(ctx context.Context, b Blockage) error {
	return r.store(ctx, Facts{FailedStart: &b})
}

// NoteSightings replaces the times since which consumers were seen at a message: see streamview.Sightings. The map must not be nil.
func (r *Record) NoteSightings(ctx context.Context, sightings map[string]time.Time) error {
	if maps.EqualFunc(r.Sightings, sightings, time.Time.Equal) {
		return nil
	}
	return r.store(ctx, Facts{Sightings: sightings})
}

// NoteSubjects replaces the recorded subjects of some streams. The other streams keep theirs.
func (r *Record) NoteSubjects(ctx context.Context, changed map[string][]string) error {
	all := map[string][]string{}
	for _, stream := range r.Streams {
		if subjects, isRecorded := r.Subjects[stream]; isRecorded {
			all[stream] = subjects
		}
		if subjects, isChanged := changed[stream]; isChanged && r.tables.Columns.Charset.CanStore([]byte(strings.Join(subjects, " "))) {
			all[stream] = subjects
		}
	}
	if maps.EqualFunc(r.Subjects, all, slices.Equal) {
		return nil
	}
	return r.store(ctx, Facts{Subjects: all})
}
