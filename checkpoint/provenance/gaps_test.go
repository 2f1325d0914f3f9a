package provenance

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"
)

// releasedFacts has one open gap of each sort, under the keys that 1.1.0 reads and writes.
const releasedFacts = `{
	"losses": [{"first": 1, "last": 5, "at": "2026-01-02T00:00:00Z"}],
	"holes": [{"first": 7, "last": 9, "at": "2026-01-02T00:00:00Z"}],
	"missed": "2026-01-02T00:00:00Z",
	"returns": {"back": "2026-01-02T00:00:00Z"},
	"slot_gap": {"from": "2026-01-01T00:00:00Z", "to": "2026-01-02T00:00:00Z"},
	"tables": [
		{"name": "out", "away": true, "taken_out": "2026-01-02T00:00:00Z"},
		{"name": "kept", "keeps": true, "left_out": true, "backfills": true, "since": {"at": "2026-01-02T00:00:00Z"}},
		{"name": "kept and out", "away": true, "keeps": true, "left_out": true, "backfills": true, "since": {"at": "2026-01-02T00:00:00Z"},
			"taken_out": "2026-01-02T00:00:00Z"},
		{"name": "usual", "since": {"at": "2026-01-02T00:00:00Z"}}],
	"consumers_ahead": [{"stream": "S", "consumer": "c", "first": 11, "last": 12, "at": "2026-01-02T00:00:00Z"}],
	"incidents": {"phantom_events": {"first": "2026-01-02T00:00:00Z", "last": "2026-01-02T00:00:00Z"}}}`

func day(n int) time.Time { return time.Date(2026, 1, n, 0, 0, 0, 0, time.UTC) }

func parseReleasedFacts(t *testing.T) *Facts {
	var f Facts
	if err := json.Unmarshal([]byte(releasedFacts), &f); err != nil {
		t.Fatal(err)
	}
	return &f
}

// closeOn merges a closing into the facts, as the write does.
func closeOn(t *testing.T, f *Facts, action Resolution, at time.Time) {
	changed, err := json.Marshal(f.planClosing(action, Moment{At: at}))
	if err == nil {
		err = json.Unmarshal(changed, f)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func listKinds(gaps Gaps) string {
	var kinds []string
	for _, g := range gaps {
		kinds = append(kinds, string(g.Kind))
	}
	return strings.Join(kinds, " ")
}

func TestOpenGaps(t *testing.T) {
	const afterReplay = "unread_wal taken_out_table skipping_consumer phantom_events"
	const afterRepair = "returned_table unread_wal taken_out_table old_kept_rows skipping_consumer phantom_events"
	const all = "lost_messages missing_messages missed_rows " + afterRepair
	for name, c := range map[string]struct {
		actions []Resolution
		want    string
	}{
		"nothing was done":             {want: all},
		"a repair":                     {[]Resolution{Repair}, afterRepair},
		"a replay":                     {[]Resolution{FullReplay}, afterReplay},
		"two replays":                  {[]Resolution{FullReplay, FullReplay}, afterReplay},
		"an acceptance":                {[]Resolution{Acceptance}, ""},
		"an acceptance after a replay": {[]Resolution{FullReplay, Acceptance}, ""},
		"a replay after an acceptance": {[]Resolution{Acceptance, FullReplay}, ""},
	} {
		f := parseReleasedFacts(t)
		for i, action := range c.actions {
			closeOn(t, f, action, day(3+i))
		}
		if got := listKinds(f.OpenGaps()); got != c.want {
			t.Errorf("%s: these are open: %s", name, got)
		}
	}
	if open := new(Facts).OpenGaps(); len(open) > 0 {
		t.Errorf("empty facts have the gaps %s", listKinds(open))
	}
}

func TestAcceptanceOfAnOlderReleaseClosesGaps(t *testing.T) {
	f := parseReleasedFacts(t)
	closeOn(t, f, FullReplay, day(3))
	f.Accepted.At = day(4)
	if f.OpenGaps().Has(UnreadWAL, TakenOutTable) {
		t.Errorf("these are open: %s", listKinds(f.OpenGaps()))
	}
}

func TestNewGapIsOpenAlthoughTheClockHasGoneBack(t *testing.T) {
	f := parseReleasedFacts(t)
	closeOn(t, f, Acceptance, day(9))
	f.Missed = f.chooseGapTime(day(3))
	if got := listKinds(f.OpenGaps()); got != "missed_rows" {
		t.Errorf("these are open: %s", got)
	}
	closeOn(t, f, Repair, day(4))
	if got := listKinds(f.OpenGaps()); got != "" {
		t.Errorf("after a repair, these are open: %s", got)
	}
}

func TestHasUnseenGap(t *testing.T) {
	for name, c := range map[string]struct {
		meanwhile func(*Facts)
		want      bool
	}{
		"nothing is new":             {func(*Facts) {}, false},
		"a gap before the closing":   {func(f *Facts) { f.Missed = day(3) }, true},
		"a later one stays open":     {func(f *Facts) { f.Missed = day(5) }, false},
		"so does a growing incident": {func(f *Facts) { f.Incidents[PhantomEvents] = Incident{Last: day(3)} }, false},
	} {
		f := parseReleasedFacts(t)
		seen := f.OpenGaps()
		c.meanwhile(f)
		if got := f.hasUnseenGap(seen, day(4)); got != c.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}

func TestAddHole(t *testing.T) {
	known := Hole{First: 7, Last: 9, At: day(2)}
	withoutBeginning := Hole{First: 9, Last: 9, At: day(2), MayBeginEarlier: true}
	for name, c := range map[string]struct {
		facts Facts
		found Hole
		want  []Hole
	}{
		"it is known":            {Facts{Holes: []Hole{known}}, Hole{First: 8, Last: 9}, nil},
		"it is longer":           {Facts{Holes: []Hole{known}}, Hole{First: 7, Last: 12}, []Hole{known, {First: 10, Last: 12}}},
		"a part is accepted":     {Facts{Accepted: Moment{Sequence: 8}}, Hole{First: 7, Last: 9}, []Hole{{First: 9, Last: 9}}},
		"its beginning is found": {Facts{Holes: []Hole{withoutBeginning}}, known, []Hole{known}},
	} {
		if got := c.facts.addHole(c.found); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %+v", name, got)
		}
	}
}
