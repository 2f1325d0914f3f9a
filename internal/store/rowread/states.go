package rowread

import (
	"context"
	"maps"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/outbox"
)

// PeekStates reads the status and version of rows of several tables in one round trip. It omits the rows of a table that fails, and
// those outside their expected partitions. So a missing row proves nothing: outbox.Table.RowStates finds it, or returns the error.
func PeekStates(ctx context.Context, conn *pgx.Conn, tables outbox.Table, ids []string) map[string]outbox.RowState {
	all := make(map[string]outbox.RowState, len(ids))
	postgres.ReadTogether(ctx, conn, tables.Parts(ids), func(part outbox.Part, send postgres.Send) {
		if states, err := readStates(send, part); err == nil {
			maps.Copy(all, states)
		}
	})
	return all
}

func readStates(send postgres.Send, part outbox.Part) (map[string]outbox.RowState, error) {
	m := part.Table.Mapping()
	args := pgx.NamedArgs{}
	l := part.Table.NewList(args, "listed", part.IDs)
	found := l.Found(part.Table.ID("e") + " as id, " + m.State() + "::text as status, " + m.Version() + " as version")
	states := map[string]outbox.RowState{}
	var batch pgx.Batch
	batch.Queue("select r.* from "+l.Unnested()+", lateral ("+found+") as r", args).Query(func(rows pgx.Rows) error {
		var id string
		var state outbox.RowState
		_, err := pgx.ForEachRow(rows, []any{&id, &state.Status, &state.Version}, func() error {
			states[part.Known(id)] = state
			return nil
		})
		return err
	})
	return states, send(&batch)
}
