package ops

import (
	"context"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/relay"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// commandPages is how many pages a command may read in search of passed rows.
const commandPages = 10_000

// inspect connects, and lends the facts of this moment to do.
func (a Admin) inspect(ctx context.Context, settings map[string]string, do func(*facts.Set) error) error {
	a.onlyReads = true
	a.inspects = true
	a.lockLimit = postgres.CheckLockLimit
	return a.use(ctx, settings, func(conn *pgx.Conn) error {
		f := a.newFacts(conn)
		defer f.Close()
		return do(f)
	})
}

// newFacts returns facts that are read over a connection of use. The caller closes them.
func (a Admin) newFacts(conn *pgx.Conn) *facts.Set {
	config := relay.Config{Postgres: a.Postgres, Table: a.configured, Backfill: !a.NoBackfill, BackfillAll: a.BackfillAll, StayUp: a.StayUp,
		Housekeeping: relay.Housekeeping{Retention: a.Retention},
		Sink: func(system replication.System) sink.Config {
			c := a.Sink
			c.Stream.SystemID = system.ID
			c.Stream.Slot = a.Table.Slot
			return c
		}}
	f := facts.Borrow(conn, facts.Settings{Relay: config, LockLimit: a.lockLimit, MaxPages: commandPages}, a.Table, a.missingTable)
	f.Report = askRelays(f, a.HTTP)
	return f
}
