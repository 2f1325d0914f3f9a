package tableset

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
)

type edit func(*outbox.Table)

func tableWith(edits ...edit) outbox.Table {
	t := outbox.Table{Mode: outbox.Mark, Columns: event.Columns{AsIs: true, Names: map[string]string{"id": "id", "payload": "body", "published_at": "sent"}}}
	for _, apply := range edits {
		apply(&t)
	}
	return t
}

func column(usual, name string) edit { return func(t *outbox.Table) { t.Columns.Names[usual] = name } }
func mode(m outbox.Mode) edit        { return func(t *outbox.Table) { t.Mode = m } }
func due(name string) edit           { return func(t *outbox.Table) { t.Columns.DueAt = name } }

func status(pending []string, published ...string) edit {
	return func(t *outbox.Table) {
		t.Columns.Names["status"] = "state"
		t.Columns.Statuses = event.Statuses{Pending: pending, Published: published}
	}
}

func inBerlin(t *outbox.Table) { t.Columns.Zone = time.FixedZone("Europe/Berlin", 3600) }

func TestChangesOfSettings(t *testing.T) {
	isNew := status([]string{"new"}, "done")
	timeMarker := Marker{PublishedAt: "sent"}
	for name, c := range map[string]struct {
		was, now []edit
		change   Change
		lost     States
	}{
		"nothing":                 {},
		"a column in the subject": {now: []edit{func(t *outbox.Table) { t.Columns.Extra = []string{"tenant"} }}, change: Change{Messages: true}},
		"a constant header": {now: []edit{func(t *outbox.Table) { t.Columns.HeaderConstants = []event.Constant{{Name: "v", Value: []byte("2")}} }},
			change: Change{Messages: true}},
		"another payload":           {now: []edit{column("payload", "data")}, change: Change{Messages: true}},
		"another id":                {now: []edit{column("id", "uuid")}, change: Change{IDs: true}},
		"an order column":           {now: []edit{func(t *outbox.Table) { t.Columns.Order = "n" }}},
		"a status next to the time": {now: []edit{isNew}, change: Change{Events: true}, lost: States{Marker: timeMarker}},
		"the time next to a status": {was: []edit{isNew}, now: []edit{isNew, column("published_at", "")}},
		"one more pending value":    {was: []edit{isNew}, now: []edit{status([]string{"new", "queued"}, "done")}, change: Change{Events: true}},
		"pending values reordered":  {was: []edit{status([]string{"a", "b"}, "done")}, now: []edit{status([]string{"b", "a"}, "done")}},
		"another published value":   {was: []edit{isNew}, now: []edit{status([]string{"new"}, "sent")}},
		"published becomes pending": {was: []edit{isNew}, now: []edit{status([]string{"new", "done"}, "sent")}, change: Change{Events: true},
			lost: States{Marker: Marker{Status: "state", Pending: []string{"new"}, Published: []string{"done"}}}},
		"delete with the marker":    {now: []edit{mode(outbox.Delete)}},
		"delete without the marker": {now: []edit{mode(outbox.Delete), column("published_at", "")}, change: Change{Events: true}, lost: States{Marker: timeMarker}},
		"a marker after delete":     {was: []edit{mode(outbox.Delete), column("published_at", "")}, change: Change{Events: true}},
		"leaving keep":              {was: []edit{mode(outbox.Keep)}, lost: States{Keeps: true}},
		"keep without the marker":   {now: []edit{mode(outbox.Keep), column("published_at", "")}, change: Change{Events: true}},
		"a due column":              {now: []edit{due("at")}, change: Change{Messages: true}},
		"no due column":             {was: []edit{due("at")}, change: Change{Messages: true}, lost: States{DueAt: "at", Zone: "UTC"}},
		"another zone of due times": {was: []edit{due("at")}, now: []edit{due("at"), inBerlin}, change: Change{Messages: true}, lost: States{DueAt: "at", Zone: "UTC"}},
		"another zone without them": {now: []edit{inBerlin}, change: Change{Messages: true}},
	} {
		t.Run(name, func(t *testing.T) {
			was := settingsOf(tableWith(c.was...))
			now := settingsOf(tableWith(c.now...))
			if got := compareSettings(was, now); got != c.change {
				t.Errorf("the change is %+v, want %+v", got, c.change)
			}
			lost, isLost := findLostStates(was.States, now.States)
			if !reflect.DeepEqual(lost, c.lost) || isLost == reflect.DeepEqual(c.lost, States{}) {
				t.Errorf("lost are %+v (%t), want %+v", lost, isLost, c.lost)
			}
		})
	}
}

// Digests are stored. With other ones, an upgrade would count as a change, and a consent would lapse.
func TestDigestsOfSettingsStay(t *testing.T) {
	s := settingsOf(tableWith(due("at"), status([]string{"new"}, "done")))
	if got := s.Message + " " + s.States.digest(); got != "3a08e98ec16a626a 85e69615493c184c" {
		t.Errorf("the digests are %s", got)
	}
}

func TestFormerSettings(t *testing.T) {
	kept := settingsOf(tableWith(mode(outbox.Keep)))
	marked := settingsOf(tableWith())
	other := settingsOf(tableWith(column("published_at", "done_at")))
	earlier := Former{Lost: States{Keeps: true}, Database: "earlier"}
	ended := Former{Lost: States{Keeps: true}, Database: "now"}
	for name, c := range map[string]struct {
		history history
		want    []Former
		isNew   bool
	}{
		"no record":                   {},
		"no change":                   {history: history{Last: &lastSession{Settings: marked}}},
		"a change":                    {history{Last: &lastSession{Settings: kept}}, []Former{ended}, true},
		"an earlier change":           {history{Last: &lastSession{Settings: marked}, Formers: []Former{earlier}}, []Former{earlier}, false},
		"that outlives a void record": {history{Formers: []Former{earlier}}, []Former{earlier}, false},
		"the same change again":       {history{Last: &lastSession{Settings: kept}, Formers: []Former{earlier}}, []Former{ended}, true},
		"consent":                     {history: history{Last: &lastSession{Settings: kept}, Formers: []Former{earlier}, Consent: marked.States.digest()}},
		"consent to another change":   {history{Last: &lastSession{Settings: kept}, Consent: other.States.digest()}, []Former{ended}, true},
	} {
		if got, isNew := c.history.listFormers(marked.States, Former{Database: "now"}); !reflect.DeepEqual(got, c.want) || isNew != c.isNew {
			t.Errorf("%s: got %+v and %t, want %+v and %t", name, got, isNew, c.want, c.isNew)
		}
	}
}

func TestJoinsAndBrokenMemberships(t *testing.T) {
	const one, several = "1 2 3 4 10", "1 2 3 4 10 digest"
	member := func(name, membership string) catalogTable {
		return catalogTable{name: Name{"public", name}, matches: true, membership: membership}
	}
	was := Roster{10: {Name: Name{"public", "first"}, Membership: "3 4"}, 11: {Name: Name{"public", "second"}, Membership: "5 6"}}
	first := member("first", "3 4")
	for name, c := range map[string]struct {
		was         record
		now         catalog
		fingerprint string
		isIntact    bool
		due         []uint32
	}{
		"a table joins":             {record{roster: was, fingerprint: several}, catalog{10: first, 11: member("second", "5 6"), 12: member("third", "7 8")}, several + "2", true, []uint32{12}},
		"a table is taken out":      {record{roster: was, fingerprint: several}, catalog{10: first, 11: {membership: "5 6"}}, one, true, nil},
		"a table is added again":    {record{roster: was, fingerprint: several}, catalog{10: first, 11: member("second", "7 8")}, several + "2", false, []uint32{11}},
		"the publication is new":    {record{roster: was, fingerprint: several}, catalog{10: first, 11: member("second", "5 6")}, "9 9 3 4 10 digest", false, nil},
		"the slot has missed rows":  {record{roster: was, fingerprint: "missed events"}, catalog{10: first, 11: member("second", "5 6")}, several, false, nil},
		"several without a roster":  {record{fingerprint: several}, catalog{10: first}, several + "2", false, nil},
		"one table, and then a few": {record{fingerprint: one}, catalog{10: first}, several, true, nil},
	} {
		set := Set{Roster: nextRoster(c.was, c.now, nil)}
		due := set.ListBacklogsDue()
		if isIntact := hasKeptMemberships(c.was, c.now, c.fingerprint); isIntact != c.isIntact || !slices.Equal(due, c.due) {
			t.Errorf("%s: intact is %t, and backlogs are due for %v; want %t and %v", name, isIntact, due, c.isIntact, c.due)
		}
	}
}
