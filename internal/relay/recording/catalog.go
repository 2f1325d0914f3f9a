package recording

import (
	"context"
	"errors"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/tableset"
	"outbox-relay/decoder"
	"outbox-relay/internal/event"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay/endpoints"
)

// Catalog looks up tables and their signing secrets for the pipeline. It implements pipeline.Catalog on the recorder's connection.
type Catalog struct{ recorder *Recorder }

// NewCatalog returns a Catalog that runs its queries on the recorder's connection.
func NewCatalog(r *Recorder) Catalog { return Catalog{r} }

// Decide returns how to handle an event from a table that this session doesn't know.
func (c Catalog) Decide(
	ctx context.Context, commit pglogrepl.LSN, table decoder.OtherTable, inWAL tableset.Name,
) (tableset.Decision, *outbox.Snapshot, error) {
	var decision tableset.Decision
	var before outbox.State
	err := c.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) (err error) {
		if before, err = db.Table.Now(ctx, db.SQL); err == nil {
			decision, err = db.Tables.Decide(ctx, commit, table, inWAL)
		}
		return err
	})
	// After an error, the callback may still be running, so its results must not be read.
	if err != nil {
		return tableset.Ignore, nil, err
	}
	return decision, &before.Snapshot, nil
}

// Secrets reads the tables' signing secrets. It omits those that are missing or denied, without an error.
func (c Catalog) Secrets(ctx context.Context, tables []outbox.Table) (map[uint32]event.Proof, *outbox.Snapshot, error) {
	proofs := map[uint32]event.Proof{}
	var before outbox.State
	err := c.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) (err error) {
		if before, err = db.Table.Now(ctx, db.SQL); err != nil {
			return err
		}
		for _, table := range tables {
			switch proof, err := table.ReadProof(ctx, db.SQL); {
			case err == nil:
				proofs[table.Layout.OID] = proof
			case !postgres.IsTableOutOfReach(err) && !errors.As(err, new(*fault.Error)):
				return err
			}
		}
		return nil
	})
	// After an error, the callback may still be running, so its results must not be read.
	if err != nil {
		return nil, nil, err
	}
	return proofs, &before.Snapshot, nil
}

// MarkDeferred schedules the table's events in outbox_relay_deferred to be moved to WAL, from where they are published.
func (c Catalog) MarkDeferred(ctx context.Context, table outbox.Table) error {
	return c.recorder.Do(ctx, func(ctx context.Context, db *endpoints.Database) error {
		return c.recorder.deferred.markDue(ctx, db, table)
	})
}
