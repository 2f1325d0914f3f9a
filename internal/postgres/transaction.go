package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
)

// OpenTransaction is a transaction that has written, in any database of the cluster. It holds up new slots, and keeps the WAL of existing ones.
type OpenTransaction struct {
	XID string
	// PID is 0 for a prepared transaction, which has a GID instead.
	PID int
	GID string
	// Database is empty, and Began is nil, if the role may not see them.
	Database string
	Began    *time.Time
	// SeenAt is when the transaction was found, by Postgres's clock.
	SeenAt time.Time
}

// FindOldestTransaction returns nil if none is open. It must not be called within a transaction.
func FindOldestTransaction(ctx context.Context, conn *pgx.Conn) (*OpenTransaction, error) {
	t, err := findOldestTransaction(ctx, conn, `pg_catalog.pg_stat_activity`)
	if IsDenied(err) {
		return findOldestTransaction(ctx, conn, `(select 0 as pid, null::name as datname, null::timestamptz as xact_start)`)
	}
	return t, err
}

func findOldestTransaction(ctx context.Context, conn *pgx.Conn, activity string) (*OpenTransaction, error) {
	var t OpenTransaction
	// Each transaction locks its own id, and every role can see that.
	err := conn.QueryRow(ctx, `select l.transactionid::text, coalesce(l.pid, 0), coalesce(p.gid, ''), coalesce(p.database, a.datname, ''),
			coalesce(p.prepared, a.xact_start), pg_catalog.clock_timestamp()
		from pg_catalog.pg_locks l left join `+activity+` a on a.pid = l.pid
			left join pg_catalog.pg_prepared_xacts p on l.pid is null and p.transaction = l.transactionid
		where l.locktype = 'transactionid' and l.mode = 'ExclusiveLock' and l.granted and (l.pid is not null or p.gid is not null)
		order by pg_catalog.age(l.transactionid) desc limit 1`).Scan(&t.XID, &t.PID, &t.GID, &t.Database, &t.Began, &t.SeenAt)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil
	}
	if err != nil {
		return nil, fault.Wrap(err, "find the oldest open transaction")
	}
	return &t, nil
}

// IsPrepared reports whether the transaction waits for the second phase of its commit.
func (t OpenTransaction) IsPrepared() bool { return t.PID == 0 }

func (t OpenTransaction) String() string {
	name := fmt.Sprintf("the transaction of process %d", t.PID)
	if t.IsPrepared() {
		name = "the prepared transaction " + quote.Literal(t.GID)
	}
	if t.Database != "" {
		name += " in database " + Quote(t.Database)
	}
	if t.Began == nil {
		return name + " (only its role and pg_read_all_stats can see its age)"
	}
	return fmt.Sprintf("%s, open for %s", name, t.SeenAt.Sub(*t.Began).Round(time.Second))
}

// AdviseEnding says how to end the transaction.
func (t OpenTransaction) AdviseEnding() string {
	if t.IsPrepared() {
		return fmt.Sprintf("let its transaction manager finish it; if that is gone, as a superuser in that database, COMMIT PREPARED %s or ROLLBACK PREPARED %[1]s",
			quote.Literal(t.GID))
	}
	return fmt.Sprintf("wait for it, or let the application end it; to roll back its work, have a superuser run SELECT pg_terminate_backend(%d)", t.PID)
}
