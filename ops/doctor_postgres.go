package ops

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/outbox"
	"outbox-relay/replication"
)

// postgresChecks are the names of the checks that are skipped without a connection to Postgres, besides
// those of the table and the slot.
var postgresChecks = []string{"server_version", "primary", "wal_level", "encoding", "read_only", "pooler", "tls", "replication", "replication_slots", "wal_senders",
	"slot_limits", "standbys", "synchronous", "privileges"}

const withoutVariables = "the relay's variables seem to be missing"

// postgres makes the checks of Postgres, from the connection to the slot. The first thing that prevents
// others skips those.
func (e *examination) postgres(ctx context.Context) {
	if !e.connectPostgres(ctx) {
		e.skip("no connection to Postgres", slices.Concat(postgresChecks, tableChecks, eventChecks, slotChecks)...)
		return
	}
	if !e.judge("table", provenance.CheckForgottenVariables(ctx, e.sql, e.Config.Table)) {
		e.skip(withoutVariables, slices.Concat(postgresChecks, tableChecks[1:], eventChecks, slotChecks)...)
		e.lacksVariables = true
		return
	}
	e.checkServer()
	e.checkReadOnly(ctx)
	e.checkLink(ctx)
	e.checkReplication(ctx)
	e.checkRoom(ctx)
	e.checkStandbyNames(ctx)
	if e.server.Recovery {
		e.skip("the server is in recovery", slices.Concat([]string{"privileges"}, tableChecks, eventChecks, slotChecks)...)
		return
	}
	if !e.checkPrivileges(ctx) {
		e.skip("the role has no access to the schema", slices.Concat(tableChecks, eventChecks, slotChecks)...)
		return
	}
	e.checkTable(ctx)
	e.checkSlots(ctx)
	e.checkEvents(ctx)
}

// connectPostgres connects as the relay does, and reports whether that worked.
func (e *examination) connectPostgres(ctx context.Context) bool {
	var err error
	if e.sql, err = e.Postgres(ctx); !e.judge("connection", err) {
		return false
	}
	if e.server, err = e.Server(ctx); !e.judge("connection", err) {
		return false
	}
	c := e.sql.Config()
	e.ok("connection", "%s as %s, database %s", net.JoinHostPort(c.Host, fmt.Sprint(c.Port)), c.User, c.Database)
	return true
}

// checkServer makes the checks of the server with which every start of the relay begins.
func (e *examination) checkServer() {
	e.check("server_version", e.server.CheckVersion(), "%s", e.server.Name)
	e.check("primary", e.server.CheckRecovery(), "not in recovery")
	e.check("wal_level", e.server.CheckWALLevel(), "%s", e.server.WALLevel)
	e.checkEncoding(e.sql.PgConn().ParameterStatus("server_encoding"))
}

// checkEncoding says what happens to rows whose text does not convert to UTF-8.
func (e *examination) checkEncoding(name string) {
	if name == "UTF8" {
		e.ok("encoding", "UTF8: every text can be sent")
		return
	}
	e.warn("encoding", &fault.Error{What: name + ": a row whose text has invalid characters is parked, since a message is UTF-8",
		Remedy: "move to a database in UTF8"})
}

// checkLink checks what is between the client and the server: a pooler, and encryption.
func (e *examination) checkLink(ctx context.Context) {
	link, err := outbox.ReadLink(ctx, e.sql)
	if err != nil {
		e.judge("pooler", err)
		e.skip("this could not be read from the server", "tls")
		return
	}
	if link.Proxied {
		e.warn("pooler", &fault.Error{What: "a pooler or proxy answers instead of the server: the relay needs a direct connection",
			Remedy: "use the server's own address in OUTBOX_POSTGRES_URL"})
	} else {
		e.ok("pooler", "none: the server itself answers")
	}
	state, f := judgeTLS(e.sql.Config(), link.TLS)
	e.add("tls", state, f)
}

// judgeTLS judges the connection's encryption. inUse is what the server reports of it; empty: there is
// none. Within the machine neither encryption nor a verified certificate is needed.
func judgeTLS(config *pgx.ConnConfig, inUse string) (state string, f *fault.Error) {
	local := isLocal(config.Host)
	const remedy = "add sslmode=verify-full and sslrootcert to OUTBOX_POSTGRES_URL"
	switch {
	case inUse == "" && local:
		return stateOK, &fault.Error{What: "none, on this machine"}
	case inUse == "":
		return stateWarning, &fault.Error{What: "the connection is not encrypted", Remedy: remedy}
	case !verified(config) && !local:
		return stateWarning, &fault.Error{What: inUse + "; the server's identity isn't verified", Remedy: remedy}
	}
	return stateOK, &fault.Error{What: inUse + "; " + binding(config)}
}

// verified reports whether the server's certificate is verified. For verify-ca, pgx turns Go's own
// verification off and sets a function that does it.
func verified(config *pgx.ConnConfig) bool {
	tls := config.TLSConfig
	return tls != nil && (!tls.InsecureSkipVerify || tls.VerifyPeerCertificate != nil || tls.VerifyConnection != nil)
}

// binding says what is known of channel binding. The server does not report whether it was used, so only
// what the client requires is certain.
func binding(config *pgx.ConnConfig) string {
	switch config.ChannelBinding {
	case "require":
		return "the password is bound to the TLS connection (channel_binding=require)"
	case "disable":
		return "channel binding is off"
	}
	return "channel binding if the server offers it; channel_binding=require enforces it"
}

// isLocal reports whether the host is this machine: a loopback address, the folder of a Unix socket, or an
// abstract one (@).
func isLocal(host string) bool {
	ip := net.ParseIP(host)
	return strings.HasPrefix(host, "/") || strings.HasPrefix(host, "@") || host == "localhost" || ip != nil && ip.IsLoopback()
}

// checkReplication opens a replication connection. That needs the role's right to replicate, an entry in
// pg_hba.conf and a free walsender, which no query shows all.
func (e *examination) checkReplication(ctx context.Context) {
	if e.server.Recovery {
		e.skip("the server is in recovery", "replication")
		return
	}
	system, err := e.Replication(ctx)
	switch {
	case postgres.HasCode(err, pgerrcode.TooManyConnections): // also where no walsender is free
		e.full(ctx, err)
	case err != nil:
		e.judge("replication", e.withholdGrant(ctx, err))
	default:
		e.system = system
		e.ok("replication", "a replication connection was opened: cluster %s, timeline %d", system.ID, system.Timeline)
	}
}

// withholdGrant takes the statement out of a fault about privileges if the role may be the application's.
func (e *examination) withholdGrant(ctx context.Context, err error) error {
	f := fault.Of(err)
	if f.SQL == "" || !postgres.IsApplicationRole(ctx, e.sql, e.Config.Table.String(), e.Config.Table.Publication) {
		return err
	}
	return &fault.Error{What: f.What, Cause: f.Cause, Remedy: "this seems to be a role of the application: connect as one with REPLICATION " +
		"that only the relay uses, and grant it access with `outbox-relay migrate --grant-relay ROLE`"}
}

// full reports that no walsender is free. That is a fault if the relay still needs one, and a warning if it
// runs and has its own.
func (e *examination) full(ctx context.Context, err error) {
	f := fault.Of(err)
	state, senders := stateFault, 0 // max_wal_senders
	slot, err := replication.FindSlot(ctx, e.sql, e.Config.Table.Slot)
	if err == nil {
		err = e.sql.QueryRow(ctx, `select current_setting('max_wal_senders')::int`).Scan(&senders)
	}
	if !e.judge("replication", err) {
		return
	}
	if slot != nil && slot.Active {
		state = stateWarning
	}
	e.add("replication", state, &fault.Error{What: f.What, Remedy: "raise max_wal_senders, and restart Postgres, or close connections that use them",
		SQL: fmt.Sprintf("ALTER SYSTEM SET max_wal_senders = %d", senders+5)})
}

// checkRoom checks the server's limits for slots, walsenders and WAL.
func (e *examination) checkRoom(ctx context.Context) {
	room, err := outbox.ReadRoom(ctx, e.sql)
	if err != nil {
		e.judge("replication_slots", err)
		e.skip("this could not be read from the server", "wal_senders", "slot_limits", "standbys")
		return
	}
	e.ok("wal_senders", "%d of %d are in use now (max_wal_senders)", room.Senders, room.MaxSenders)
	e.checkSlotRoom(ctx, room)
	e.checkLimits(room)
	e.checkStandbys(room)
}

// checkSlotRoom checks that the server has a slot left, if the relay's does not exist yet.
func (e *examination) checkSlotRoom(ctx context.Context, room outbox.Room) {
	slot, err := replication.FindSlot(ctx, e.sql, e.Config.Table.Slot)
	found := fmt.Sprintf("%d of %d are in use (max_replication_slots)", room.Slots, room.MaxSlots)
	switch {
	case !e.judge("replication_slots", err):
	case slot == nil && room.Slots >= room.MaxSlots:
		e.add("replication_slots", stateFault, &fault.Error{What: found + ": none is left for " + e.Config.Table.Slot,
			Remedy: "raise the limit and restart Postgres; a slot without a reader may still be needed",
			SQL:    fmt.Sprintf("ALTER SYSTEM SET max_replication_slots = %d", room.MaxSlots+5)})
	default:
		e.ok("replication_slots", "%s", found)
	}
}

// checkLimits checks what bounds the WAL that a slot holds back. Without a bound, a relay that is away
// fills the disk. With one, the slot can be lost, and what it has missed is then published from the table;
// but with keep, rows don't say what was published.
func (e *examination) checkLimits(room outbox.Room) {
	keep := e.Config.Table.Mode == outbox.Keep
	bounded, idle := room.KeepSize != "-1", room.IdleTimeout != "0"
	switch {
	case keep && (bounded || idle):
		e.warn("slot_limits", &fault.Error{What: fmt.Sprintf("max_slot_wal_keep_size is %s, idle_replication_slot_timeout is %s: Postgres may invalidate the slot, and with OUTBOX_AFTER_PUBLISH=keep it isn't known which events it lost",
			room.KeepSize, room.IdleTimeout), Remedy: "monitor the slot, or remove these limits"})
	case idle:
		loosen, sql := loosened("idle_timeout")
		e.warn("slot_limits", &fault.Error{What: fmt.Sprintf("idle_replication_slot_timeout is %s: Postgres invalidates a slot that no relay has read from for longer", room.IdleTimeout),
			Remedy: loosen + ": max_slot_wal_keep_size limits the WAL of a slot", SQL: sql})
	case bounded || keep:
		e.ok("slot_limits", "max_slot_wal_keep_size is %s", room.KeepSize)
	default:
		e.warn("slot_limits", &fault.Error{What: "max_slot_wal_keep_size is -1: while no relay runs, its slot holds WAL until the disk is full",
			Remedy: "watch the disk, or set it below the free disk space and above what any slot holds. A slot that exceeds it is lost: the relay then " +
				"publishes the missed events from the table, except those without a row (docs/operating.md#wal-and-disk)"})
	}
}

// checkStandbys checks what a failover would do to the stream: whether the walsender waits for the standbys
// that may be promoted, so that no event is published that the new primary does not have.
func (e *examination) checkStandbys(room outbox.Room) {
	switch {
	case len(room.Away) > 0:
		e.add("standbys", stateFault, &fault.Error{What: "synchronized_standby_slots names " + strings.Join(room.Away, ", ") + ", which no standby uses: no event is sent until one does",
			Remedy: problem.StandbySlotBehind.Remedy})
	case room.Synchronized != "":
		e.ok("standbys", "synchronized_standby_slots is %s", room.Synchronized)
	// synchronized_standby_slots exists from 17 on.
	case room.Standbys > 0 && e.server.Version >= 170000:
		e.warn("standbys", &fault.Error{What: "standbys read from slots, and synchronized_standby_slots is empty: after a promotion the stream can hold events that the new primary does not have",
			Remedy: "set synchronized_standby_slots to the slots of the standbys that may be promoted"})
	case room.Standbys > 0:
		e.warn("standbys", &fault.Error{What: "standbys read from slots: before Postgres 17 the relay's slot does not survive a promotion, and the stream can hold events that the new primary does not have",
			Remedy: "after a promotion, start the relay: it reports what it finds, and publishes the pending rows"})
	default:
		e.ok("standbys", "no standby reads from a slot")
	}
}

// checkStandbyNames checks that Postgres can't take the relay for a synchronous standby.
func (e *examination) checkStandbyNames(ctx context.Context) {
	names, err := postgres.ReadStandbyNames(ctx, e.sql)
	switch {
	case !e.judge("synchronous", err):
	case names.IsHarmful():
		e.add("synchronous", stateFault, names.Fault())
	case names.MatchesRelay():
		e.warn("synchronous", names.Fault())
	default:
		e.ok("synchronous", "synchronous_standby_names doesn't match the relay")
	}
}
