package locate

import (
	"context"
	"net/url"
	"regexp"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox"
)

// replayID matches the id of a message from a replay or a sweep: the event's id, and the name of the run.
var replayID = regexp.MustCompile(`^(.+):([!-9;-~]{1,100})$`)

// reading is one way to understand an id that a person has given.
type reading struct{ id, run string }

// listReadings returns the ids that a consumer may have seen as given, the most literal one first. An id without a
// table's prefix belongs to the table home.
func listReadings(all, home outbox.Table, given string) (readings []reading) {
	spellings := []reading{{id: given}}
	if decoded, err := url.PathUnescape(given); err == nil {
		spellings = append(spellings, reading{id: decoded})
	}
	for _, whole := range spellings {
		if parts := replayID.FindStringSubmatch(whole.id); parts != nil {
			spellings = append(spellings, reading{parts[1], parts[2]})
		}
	}
	for _, s := range spellings {
		if !all.Columns.Charset.CanStore([]byte(s.id)) {
			continue
		}
		prefix, own := event.CutTable(s.id)
		if prefix != "" {
			readings = append(readings, s)
		}
		readings = append(readings, reading{home.Naming.Name(s.id), s.run})
		if prefix == all.String()+":" {
			readings = append(readings, reading{all.Naming.Name(own), s.run})
		}
	}
	return slices.Compact(readings)
}

func listIDs(readings []reading) (ids []string) {
	for _, r := range readings {
		ids = append(ids, r.id)
	}
	return ids
}

// ResolveIDs maps each given id that has a row to the id by which the relay knows that row. An id may be
// percent-encoded, have its table's prefix, or have the suffix of a replay or a sweep. One without a prefix
// belongs to the table home.
func ResolveIDs(ctx context.Context, conn *pgx.Conn, all, home outbox.Table, given ...string) (map[string]string, error) {
	var ids []string
	for _, id := range given {
		ids = append(ids, listIDs(listReadings(all, home, id))...)
	}
	states, err := all.RowStates(ctx, conn, ids)
	resolved := map[string]string{}
	for _, id := range given {
		for _, r := range slices.Backward(listReadings(all, home, id)) {
			if _, exists := states[r.id]; exists {
				resolved[id] = r.id
			}
		}
	}
	return resolved, err
}
