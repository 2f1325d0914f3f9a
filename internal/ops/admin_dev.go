package ops

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/config"
	"outbox-relay/internal/postgres"
	"outbox-relay/replication"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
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
	a.Table.Slot = slot
	a.Sink.Stream.Slot = slot
	stream, err := postgres.Value[string](ctx, conn, `select stream from `+a.Table.Kept(postgres.CheckpointsTable)+` where slot = $1`, slot)
	if stream == route.AnyStream {
		a.Sink.Stream.Name = stream
	} else if err == nil && stream != a.Sink.Stream.Name {
		a.Sink = config.WithDevStream(a.Sink, database)
	}
}

// followDev is that of Admin for the doctor, whose own checks report a server that doesn't answer.
func (d Doctor) followDev(ctx context.Context) Doctor {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	configure := d.Config.Sink
	a := Admin{Postgres: d.Config.Postgres, Table: d.Config.Table, Sink: configure(replication.System{})}
	conn, err := a.dial(ctx, map[string]string{"default_transaction_read_only": "on"})
	if err != nil {
		return d
	}
	defer hangUp(conn)
	a.followDev(ctx, conn)
	if a.Table.Slot != d.Config.Table.Slot {
		d.Config.Table.Slot = a.Table.Slot
		d.Config.Sink = func(system replication.System) sink.Config {
			c := configure(system)
			c.Stream.Name = a.Sink.Stream.Name
			c.Stream.Subjects = a.Sink.Stream.Subjects
			c.Stream.Slot = a.Table.Slot
			c.Message.Subject = a.Sink.Message.Subject
			return c
		}
	}
	return d
}
