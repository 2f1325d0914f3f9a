package provenance

import (
	"context"
	"errors"
	"net/url"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// SourceNames are the values of {database} and {slot} in OUTBOX_SOURCE, escaped for a URI. Inboxes know an event by its source, so
// these values stay when the database is renamed, or the outbox moves to another slot.
type SourceNames struct {
	Database string `json:"database"`
	Slot     string `json:"slot"`
}

// NewSourceNames escapes each name as one segment of a path, so that a slash in it adds none.
func NewSourceNames(database, slot string) SourceNames {
	return SourceNames{Database: url.PathEscape(database), Slot: url.PathEscape(slot)}
}

// KeepSourceNames returns the recorded names. If there are none, it records those of the table's earlier relay, or else today's.
// Call it before NoteStart.
func (r *Record) KeepSourceNames(ctx context.Context, today SourceNames) (SourceNames, error) {
	if r.SourceNames != nil {
		return *r.SourceNames, nil
	}
	names := today
	if isNewSlot := len(r.Tables) == 0 && !r.HasPublished; isNewSlot {
		var err error
		if names, err = r.inheritSourceNames(ctx, today); err != nil {
			return names, err
		}
	}
	return names, r.store(ctx, Facts{SourceNames: &names})
}

// inheritSourceNames returns the names of the slot that has last read the same table, or today's if there is none.
func (r *Record) inheritSourceNames(ctx context.Context, today SourceNames) (SourceNames, error) {
	var earlierSlot string
	var recorded *SourceNames
	err := r.conn.QueryRow(ctx, `select slot, facts -> 'source_names' as earlier_source from `+r.tables.Kept(postgres.CheckpointsTable)+`
		where slot <> $1 and facts -> 'tables' @> pg_catalog.jsonb_build_array(pg_catalog.jsonb_build_object('name', $2::text))
		order by updated_at desc limit 1`, r.tables.Slot, r.tables.String()).Scan(&earlierSlot, &recorded)
	switch {
	case errors.Is(err, pgx.ErrNoRows):
		return today, nil
	case recorded != nil:
		return *recorded, err
	}
	// A release that records no names has run there. A slot's name has no character that needs escaping.
	return SourceNames{Database: today.Database, Slot: earlierSlot}, fault.Wrap(err, "read the source of the table's earlier relay")
}
