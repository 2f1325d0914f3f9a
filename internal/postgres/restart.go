package postgres

import (
	"context"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// FindWALEndAtStart returns an LSN that no transaction from before the server's start has committed after. It returns 0 if the
// server no longer shows that, or refuses to tell.
//
// After a recovery, that is where the replay has ended. After a clean shutdown, it is the shutdown's checkpoint, until Postgres makes the next one.
//
// Source: "Recovery Information Functions" and "Control Data Functions" in the manual of Postgres.
func FindWALEndAtStart(ctx context.Context, conn *pgx.Conn) pglogrepl.LSN {
	// If the error has broken the connection, the caller's next statement fails, too.
	text, _ := Value[string](ctx, conn, `select coalesce(pg_catalog.pg_last_wal_replay_lsn(),
		(select checkpoint_lsn from pg_catalog.pg_control_checkpoint() where checkpoint_time <= pg_catalog.pg_postmaster_start_time()), '0/0')::text`)
	end, _ := ParseLSN(text)
	return end
}
