package outbox

import (
	"context"
	"crypto/tls"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// Room is how many slots and walsenders the server has left for a relay, and what bounds the WAL that it
// keeps for one. Sizes and times are as SHOW prints them.
type Room struct {
	MaxSlots, Slots     int      // the limit, and how many exist
	MaxSenders, Senders int      // the limit, and how many run, for standbys too; -1 if the role may not see that
	KeepSize            string   // max_slot_wal_keep_size; -1: no bound
	IdleTimeout         string   // idle_replication_slot_timeout; 0: none, or the server is older than 18
	Standbys            int      // physical slots in use
	Synchronized        string   // synchronized_standby_slots; empty: none, or the server is older than 17
	Away                []string // names in it whose slot does not exist or is not in use: the walsender waits for them
}

// ReadRoom reads the server's limits; every role may. Settings that only newer servers have are read with
// missing_ok, so that one statement serves all versions.
func ReadRoom(ctx context.Context, conn *pgx.Conn) (Room, error) {
	room, err := readRoom(ctx, conn, `(select count(*) from pg_catalog.pg_stat_replication)`)
	if postgres.IsDenied(err) {
		return readRoom(ctx, conn, `-1`)
	}
	return room, err
}

// readRoom is ReadRoom with an SQL expression for the number of walsenders.
func readRoom(ctx context.Context, conn *pgx.Conn, senders string) (r Room, err error) {
	err = conn.QueryRow(ctx, `select current_setting('max_replication_slots')::int,
			(select count(*) from pg_catalog.pg_replication_slots),
			current_setting('max_wal_senders')::int, `+senders+`,
			current_setting('max_slot_wal_keep_size'), coalesce(current_setting('idle_replication_slot_timeout', true), '0'),
			(select count(*) from pg_catalog.pg_replication_slots where slot_type = 'physical' and active),
			coalesce(current_setting('synchronized_standby_slots', true), ''),
			array(select n.name from pg_catalog.regexp_split_to_table(nullif(
					current_setting('synchronized_standby_slots', true), ''), '[[:space:]]*,[[:space:]]*') as n(name)
				left join pg_catalog.pg_replication_slots s on s.slot_name = pg_catalog.btrim(n.name, '" ')
				where s.active is not true)`).
		Scan(&r.MaxSlots, &r.Slots, &r.MaxSenders, &r.Senders, &r.KeepSize, &r.IdleTimeout, &r.Standbys, &r.Synchronized, &r.Away)
	return r, fault.Wrap(err, "read the server's limits")
}

// Link is what lies between the client and the server.
type Link struct {
	Proxied bool   // a pooler answers in the server's place, and may lend the session to others
	TLS     string // version and cipher of the client's connection; empty: no encryption
}

// ReadLink asks the server about the connection.
func ReadLink(ctx context.Context, conn *pgx.Conn) (l Link, err error) {
	var pid uint32
	err = conn.QueryRow(ctx, `select pg_catalog.pg_backend_pid()`).Scan(&pid)
	if err != nil {
		return l, fmt.Errorf("ask the server about the connection: %w", err)
	}
	l.Proxied = pid != conn.PgConn().PID() && !postgres.SessionOf(conn.PgConn()).IsOwn
	// The server can't tell: behind a proxy, it sees only the proxy's connection.
	if secured, ok := conn.PgConn().Conn().(*tls.Conn); ok {
		state := secured.ConnectionState()
		l.TLS = strings.Replace(tls.VersionName(state.Version), " ", "v", 1) + ", " + tls.CipherSuiteName(state.CipherSuite)
	}
	return l, nil
}
