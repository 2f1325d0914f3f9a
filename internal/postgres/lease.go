package postgres

import (
	"context"
	"hash/crc32"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
)

// OnTimeLease is how the relay that holds a slot tells other machines that no event is late. It ends by itself if the relay
// hangs or loses its connection, so silence never passes for health.
//
// Renewing a row would write WAL, and an idle database would never rest. So the lease is a shared advisory lock, which blocks
// nobody, and which every role can see in pg_locks. Its first key stands for the slot, and its second is the time of its expiry.
type OnTimeLease struct {
	Slot string
	// expiry is the second key of the lock that the connection holds, or nil.
	expiry *int32
}

// makeLeaseKey returns the first key of a slot's lease. It is positive, since pg_locks shows keys without a sign.
func makeLeaseKey(slot string) int32 {
	return int32(crc32.ChecksumIEEE([]byte("outbox-relay on time "+slot)) >> 1)
}

// Renew makes the lease last until a time of Postgres's clock. All calls must use the same connection.
func (l *OnTimeLease) Renew(ctx context.Context, conn *pgx.Conn, until time.Time) error {
	return l.replace(ctx, conn, new(int32(until.Unix()))) // without its sign, the key lasts until 2106
}

// Release ends the lease, if there is one.
func (l *OnTimeLease) Release(ctx context.Context, conn *pgx.Conn) error {
	if l.expiry == nil {
		return nil
	}
	return l.replace(ctx, conn, nil)
}

func (l *OnTimeLease) replace(ctx context.Context, conn *pgx.Conn, expiry *int32) error {
	// Both functions do nothing for NULL.
	_, err := conn.Exec(ctx, `select pg_catalog.pg_try_advisory_lock_shared($1::int4, $2::int4), pg_catalog.pg_advisory_unlock_shared($1::int4, $3::int4)`,
		makeLeaseKey(l.Slot), expiry, l.expiry)
	if err == nil {
		l.expiry = expiry
	}
	return fault.Wrap(err, "report that slot %s is on time", l.Slot)
}

// HasOnTimeLease reports whether the slot's relay has a valid OnTimeLease.
func HasOnTimeLease(ctx context.Context, conn *pgx.Conn, slot string) (bool, error) {
	has, err := Value[bool](ctx, conn, `select exists (select from pg_catalog.pg_locks where locktype = 'advisory' and objsubid = 2
		and classid::int8 = $1 and pg_catalog.to_timestamp(objid::int8) > pg_catalog.clock_timestamp())`, makeLeaseKey(slot))
	return has, fault.Wrap(err, "read pg_locks")
}
