package postgres

import (
	"context"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"
)

// FindWALEndAtStart returns where WAL ended when the server started, or a slightly later LSN. It returns 0 if that is unknown, or if the
// server refuses to tell.
//
// After a crash or a restore, that LSN is where recovery stopped. After a clean shutdown, it is the shutdown checkpoint, which Postgres
// shows only until its next checkpoint.
//
// Source: "Recovery Information Functions" and "Control Data Functions" in the manual of Postgres.
func FindWALEndAtStart(ctx context.Context, conn *pgx.Conn) pglogrepl.LSN {
	// Ignore a failure of this query. If the connection is broken, the caller's next statement reports that.
	text, _ := Value[string](ctx, conn, `select coalesce(pg_catalog.pg_last_wal_replay_lsn(),
		(select checkpoint_lsn from pg_catalog.pg_control_checkpoint() where checkpoint_time <= pg_catalog.pg_postmaster_start_time()), '0/0')::text`)
	end, _ := ParseLSN(text)
	return end
}
