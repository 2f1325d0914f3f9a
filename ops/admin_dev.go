package ops

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/devname"
	"outbox-relay/internal/devname/ownstream"
	"outbox-relay/internal/owntable"
	"outbox-relay/internal/postgres"
)

// followDev takes the slot and the stream of `outbox-relay dev` if that runs in this database, so that a command needs no other
// variables than dev. A statement that fails shows no dev.
func (a *Admin) followDev(ctx context.Context, conn *pgx.Conn) {
	var database string
	var running []string
	err := conn.QueryRow(ctx, `select pg_catalog.current_database(), array(select application_name from pg_catalog.pg_stat_activity
		where datname = pg_catalog.current_database() and starts_with(application_name, $1))`, devname.SlotPrefix).Scan(&database, &running)
	slot := devname.Slot(database, a.Table.Slot)
	if err != nil || !slices.Contains(running, slot) {
		return
	}
	a.Table.Slot, a.Sink.Stream.Slot = slot, slot
	stream, err := postgres.Value[string](ctx, conn, `select stream from `+a.Table.Kept(owntable.Checkpoints)+` where slot = $1`, slot)
	if err == nil && stream != a.Sink.Stream.Name {
		a.Sink = ownstream.Of(a.Sink, database)
	}
}
