package replication

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pglogrepl"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
)

// ErrNoSlot says that the slot doesn't exist.
var ErrNoSlot = errors.New("no such replication slot")

// Slot is a row of pg_replication_slots, with the end of WAL at the same time.
type Slot struct {
	Name      string
	Plugin    string        // empty for a physical slot
	Type      string        // logical or physical
	Database  string        // empty for a physical slot
	Temporary bool          // it disappears with the connection that created it
	TwoPhase  bool          // it decodes prepared transactions before they commit
	Active    bool          // somebody reads from it
	Reader    Reader        // who that is
	Restart   pglogrepl.LSN // Postgres keeps WAL from here on for the slot; 0: none
	Confirmed pglogrepl.LSN // what was confirmed to the slot; 0: nothing, as while it is being created
	End       pglogrepl.LSN // of WAL, when the slot was read
	WALStatus string        // reserved, extended, unreserved or lost
	// Invalidation is the reason why the slot is lost, such as wal_removed or idle_timeout; empty: it isn't
	// lost, or the server is older than 17 and doesn't say.
	Invalidation  string
	SafeWALSize   *int64     // bytes that can be written before the slot is in danger; nil: there is no limit
	InactiveSince *time.Time // nil: somebody reads from it, or the server is older than 17
	Failover      *bool      // whether standbys get a copy of it; nil: the server is older than 17 and has no such slots
}

// Reader is the client that reads from a slot.
type Reader struct {
	PID    int    // of its walsender; 0: there is no reader
	Client string // its IP address; empty: it uses a Unix socket, or the role may not see it
}

// activityDeniedKey is in the custom data of a connection that may not read pg_stat_activity.
const activityDeniedKey = "outbox-relay: pg_stat_activity is denied"

// ReadSlot reads the state of the slot. If there is no such slot, the error is ErrNoSlot.
func ReadSlot(ctx context.Context, conn *pgx.Conn, name string) (Slot, error) {
	known := conn.PgConn().CustomData()
	if known[activityDeniedKey] == nil {
		s, err := readSlot(ctx, conn, name, `(select pg_catalog.host(client_addr) from pg_catalog.pg_stat_activity where pid = active_pid)`)
		if !postgres.IsDenied(err) {
			return s, err
		}
		known[activityDeniedKey] = true
	}
	return readSlot(ctx, conn, name, `null`)
}

// readSlot is ReadSlot with an SQL expression for the reader's address.
func readSlot(ctx context.Context, conn *pgx.Conn, name, address string) (Slot, error) {
	s := Slot{Name: name}
	var restart, confirmed, end string
	err := conn.QueryRow(ctx, `select coalesce(plugin, ''), slot_type, coalesce(database, ''), temporary, two_phase,
			active, coalesce(active_pid, 0), coalesce(`+address+`, ''),
			coalesce(restart_lsn, '0/0')::text, coalesce(confirmed_flush_lsn, '0/0')::text,
			case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn() else pg_catalog.pg_current_wal_lsn() end::text,
			coalesce(wal_status, ''), coalesce(j ->> 'invalidation_reason', ''), safe_wal_size,
			(j ->> 'inactive_since')::timestamptz, (j ->> 'failover')::boolean
		from pg_catalog.pg_replication_slots r, pg_catalog.to_jsonb(r) j where slot_name = $1`, name).
		Scan(&s.Plugin, &s.Type, &s.Database, &s.Temporary, &s.TwoPhase, &s.Active, &s.Reader.PID, &s.Reader.Client, &restart, &confirmed, &end,
			&s.WALStatus, &s.Invalidation, &s.SafeWALSize, &s.InactiveSince, &s.Failover)
	if errors.Is(err, pgx.ErrNoRows) {
		return s, ErrNoSlot
	}
	for _, at := range []struct {
		text string
		lsn  *pglogrepl.LSN
	}{{restart, &s.Restart}, {confirmed, &s.Confirmed}, {end, &s.End}} {
		if err == nil {
			*at.lsn, err = postgres.ParseLSN(at.text)
		}
	}
	return s, fault.Wrap(err, "read slot %s", name)
}

// FindSlot is ReadSlot for a slot that may not exist: it returns nil then.
func FindSlot(ctx context.Context, conn *pgx.Conn, name string) (*Slot, error) {
	s, err := ReadSlot(ctx, conn, name)
	if errors.Is(err, ErrNoSlot) {
		return nil, nil
	}
	return &s, err
}

// Lag returns how many bytes of WAL were written behind the confirmed LSN, for whatever table.
func (s Slot) Lag() int64 { return s.before(s.Confirmed) }

// Held returns how many bytes of WAL Postgres keeps for the slot. It keeps none for a lost slot, although that can still have a restart LSN.
func (s Slot) Held() int64 {
	if s.Lost() {
		return 0
	}
	return s.before(s.Restart)
}

// before returns how many bytes of WAL were written behind an LSN; 0 for LSN 0.
func (s Slot) before(at pglogrepl.LSN) int64 {
	if at == 0 {
		return 0
	}
	return int64(s.End) - int64(at)
}

// Lost reports whether Postgres has invalidated the slot. WAL that it needs is gone, so nothing can be read
// from it ever again.
func (s Slot) Lost() bool { return s.WALStatus == "lost" }

// Why explains the reason that Postgres gives for an invalidation, with the setting that caused it.
//
// Source: https://www.postgresql.org/docs/18/view-pg-replication-slots.html
func Why(invalidation string) string {
	switch invalidation {
	case "idle_timeout":
		return "no relay read from it for longer than idle_replication_slot_timeout"
	case "", "wal_removed":
		return "WAL that it needs is gone (max_slot_wal_keep_size)"
	}
	return "Postgres gives the reason " + invalidation
}

// notInName matches what can't be in a slot's name.
var notInName = regexp.MustCompile(`[^a-z0-9_]`)

// Check returns an error with a remedy if a relay of this database can't use the slot.
func (s Slot) Check(database string) error {
	const another = "choose another OUTBOX_SLOT"
	own := notInName.ReplaceAllString(strings.ToLower(database), "_")
	own = own[:min(len(own), 57)] + "_relay" // 63 bytes at most
	switch {
	case s.Type != "logical" || s.Plugin != "pgoutput":
		return &fault.Error{What: fmt.Sprintf("slot %s is a %s slot of plugin %q, and the relay needs pgoutput", s.Name, s.Type, s.Plugin),
			Remedy: another}
	case s.Database != database:
		return &fault.Error{What: fmt.Sprintf("slot %s belongs to database %q, not to %q", s.Name, s.Database, database),
			Remedy: "if this database replaces that one, see docs/restoring.md#restoring-postgres. Otherwise, " +
				"a slot's name is unique in a Postgres cluster: set OUTBOX_SLOT=" + own}
	case s.Temporary:
		return &fault.Error{What: fmt.Sprintf("slot %s is temporary", s.Name), Remedy: another}
	case s.TwoPhase:
		return &fault.Error{What: fmt.Sprintf("slot %s decodes prepared transactions before they commit (two_phase)", s.Name),
			Remedy: another}
	}
	return nil
}
