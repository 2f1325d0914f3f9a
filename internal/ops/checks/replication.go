package checks

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/ops/readers"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
)

var replicationChecks = []*Check{
	{Name: "replication", needs: []string{"primary"}, judge: judgeReplication},
	{Name: "output_plugin", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"variables"}, judge: judgeOutputPlugin},
	{Name: "wal_senders", needs: []string{"variables"}, judge: withFact(pickRoom, describeSenders)},
	{Name: "replication_slots", Scope: IdleStatus, Kind: problem.StartRefused, needs: []string{"variables"}, judge: judgeSlotRoom},
	{Name: "slot_limits", needs: []string{"variables"}, judge: withFact(pickRoom, judgeSlotLimits)},
	{Name: "standbys", needs: []string{"variables"}, judge: judgeStandbys},
	{Name: "synchronous", Scope: EachStatus, Kind: problem.StandbyNames, needs: []string{"variables"}, judge: judgeStandbyNames},
	{Name: "other_readers", needs: []string{"variables"}, judge: judgeOtherReaders},
}

func pickRoom(f *facts.Set) facts.Fact[outbox.Room] { return f.Room }

// judgeReplication opens a replication connection. No query shows all that it needs: the role's attribute, an entry in
// pg_hba.conf and a free walsender.
func judgeReplication(ctx context.Context, f *facts.Set) (Result, error) {
	system, refusal := f.System(ctx)
	if refusal == nil {
		return pass("a replication connection was opened: cluster %s, timeline %d", system.ID, system.Timeline), nil
	}
	if !postgres.HasCode(refusal, pgerrcode.TooManyConnections) {
		return report(withholdGrant(ctx, f, fault.Of(refusal))), nil
	}
	room, err := f.Room(ctx)
	full := &fault.Error{What: fault.Of(refusal).What,
		Remedy: "as a superuser, raise max_wal_senders, and restart Postgres, or close connections that use them",
		SQL:    fmt.Sprintf("ALTER SYSTEM SET max_wal_senders = %d", room.MaxSenders+5)}
	if f.HasRunningRelay(ctx) { // it has its walsender
		return advise(full), err
	}
	return report(full), err
}

func judgeOutputPlugin(ctx context.Context, f *facts.Set) (Result, error) {
	setting, err := facts.Ask(ctx, f, postgres.ReadPluginSetting)
	if setting.IsHidden {
		return skip("only a role with pg_read_all_settings can see whether output_plugin_libraries lists pgoutput"), nil
	}
	if !setting.LacksPgoutput {
		return pass("pgoutput is allowed"), err
	}
	return report(&fault.Error{What: "output_plugin_libraries lacks pgoutput, so no relay can read a slot",
		Remedy: "add pgoutput to that list, keep its other entries, and reload Postgres's configuration"}), nil
}

// withholdGrant takes the statement out of a fault about privileges if the role may be the application's.
func withholdGrant(ctx context.Context, f *facts.Set, lack *fault.Error) *fault.Error {
	table := f.Settings.Relay.Table
	isApplication, _ := facts.Ask(ctx, f, func(ctx context.Context, conn *pgx.Conn) (bool, error) {
		return postgres.IsApplicationRole(ctx, conn, table.String(), table.Publication), nil
	})
	if lack.SQL == "" || !isApplication {
		return lack
	}
	return &fault.Error{What: lack.What, Remedy: "this seems to be a role of the application: connect as one with REPLICATION " +
		"that only the relay uses, and grant it access with `outbox-relay migrate --grant-relay ROLE` as the table's owner"}
}

func describeSenders(room outbox.Room, _ facts.Settings) Result {
	if room.Senders < 0 {
		return skip("the role may not read pg_stat_replication")
	}
	return pass("%d of %d are in use now (max_wal_senders)", room.Senders, room.MaxSenders)
}

// judgeSlotRoom checks that the server has a slot left, if the relay's does not exist yet.
func judgeSlotRoom(ctx context.Context, f *facts.Set) (Result, error) {
	room, err := f.Room(ctx)
	if err != nil {
		return Result{}, err
	}
	inUse := fmt.Sprintf("%d of %d are in use (max_replication_slots)", room.Slots, room.MaxSlots)
	if slot, err := f.Slot(ctx); err != nil || slot != nil || room.Slots < room.MaxSlots {
		return pass("%s", inUse), err
	}
	return report(&fault.Error{What: inUse + ": none is left for " + f.Settings.Relay.Table.Slot,
		Remedy: "as a superuser, raise the limit and restart Postgres; a slot without a reader may still be needed",
		SQL:    fmt.Sprintf("ALTER SYSTEM SET max_replication_slots = %d", room.MaxSlots+5)}), nil
}

// judgeSlotLimits weighs two risks. Without a limit, the slot of an absent relay fills the disk. With one, the slot can be lost,
// and with keep the rows don't show which events it had.
func judgeSlotLimits(room outbox.Room, s facts.Settings) Result {
	keeps := s.Relay.Table.Mode == outbox.Keep
	limitsSize := room.KeepSize != "-1"
	limitsIdleTime := room.IdleTimeout != "0"
	switch {
	case keeps && (limitsSize || limitsIdleTime):
		return advise(&fault.Error{Remedy: "monitor the slot, or remove these limits",
			What: fmt.Sprintf("max_slot_wal_keep_size is %s, idle_replication_slot_timeout is %s: Postgres may invalidate the slot, "+
				"and with OUTBOX_AFTER_PUBLISH=keep it isn't known which events it lost", room.KeepSize, room.IdleTimeout)})
	case limitsIdleTime:
		remedy, sql := preventInvalidation("idle_timeout")
		return advise(&fault.Error{Remedy: remedy + ": max_slot_wal_keep_size limits the WAL of a slot", SQL: sql,
			What: fmt.Sprintf("idle_replication_slot_timeout is %s: Postgres invalidates a slot that no relay has read from for longer", room.IdleTimeout)})
	case limitsSize || keeps:
		return pass("max_slot_wal_keep_size is %s", room.KeepSize)
	}
	return advise(&fault.Error{What: "max_slot_wal_keep_size is -1: while no relay runs, its slot holds WAL until the disk is full",
		Remedy: "watch the disk, or have a superuser set it below the free disk space and above what any slot holds. " +
			"A slot that exceeds it is lost: the relay then publishes the missed events from the table, " +
			"except those without a row (docs/operating.md#wal-and-disk)"})
}

// preventInvalidation gets a value of pg_replication_slots.invalidation_reason. Before Postgres 17 there is none, and the
// reason was the size of WAL.
func preventInvalidation(reason string) (remedy, sql string) {
	switch reason {
	case "idle_timeout":
		return "as a superuser, raise idle_replication_slot_timeout, or set it to 0",
			"ALTER SYSTEM SET idle_replication_slot_timeout = 0; SELECT pg_reload_conf()"
	case "", "wal_removed":
		return "as a superuser, raise max_slot_wal_keep_size", ""
	}
	return "see the log of Postgres", ""
}

// judgeStandbys checks that the walsender waits for the standbys that may be promoted.
func judgeStandbys(ctx context.Context, f *facts.Set) (Result, error) {
	const risk = "the stream can hold events that the new primary does not have"
	p, err := f.Postgres(ctx)
	if err != nil {
		return Result{}, err
	}
	switch room, err := f.Room(ctx); {
	case err != nil:
		return Result{}, err
	case len(room.Away) > 0:
		return report(&fault.Error{Remedy: problem.StandbySlotBehind.Remedy,
			What: "synchronized_standby_slots names " + strings.Join(room.Away, ", ") + ", which no standby uses: no event is sent until one does"}), nil
	case room.Synchronized != "":
		return pass("synchronized_standby_slots is %s", room.Synchronized), nil
	case room.Standbys == 0:
		return pass("no standby reads from a slot"), nil
	case p.Server.Version >= 170000:
		return advise(&fault.Error{What: "standbys read from slots, and synchronized_standby_slots is empty: after a promotion " + risk,
			Remedy: "set synchronized_standby_slots to the slots of the standbys that may be promoted"}), nil
	}
	return advise(&fault.Error{What: "standbys read from slots: before Postgres 17 the relay's slot does not survive a promotion, and " + risk,
		Remedy: "after a promotion, start the relay: it reports what it finds, and publishes the pending rows"}), nil
}

// judgeStandbyNames checks that Postgres can't take the relay for a synchronous standby.
func judgeStandbyNames(ctx context.Context, f *facts.Set) (Result, error) {
	names, err := f.StandbyNames(ctx)
	switch {
	case err != nil || !names.MatchesRelay():
		return pass("synchronous_standby_names doesn't match the relay"), err
	case names.IsHarmful():
		return reportAs(Fault, problem.StandbyNames, names.Fault()), nil
	}
	return report(names.Fault()), nil
}

// judgeOtherReaders gives each warning a line, since each has its own remedy.
func judgeOtherReaders(ctx context.Context, f *facts.Set) (Result, error) {
	warnings, err := facts.Ask(ctx, f, func(ctx context.Context, conn *pgx.Conn) ([]*fault.Error, error) {
		return readers.Check(ctx, conn, f.Settings.Relay.Table)
	})
	if len(warnings) == 0 {
		return pass("no other program has a logical slot, or a publication that the relay's tables join"), err
	}
	result := Result{State: Warning}
	for _, w := range warnings {
		result.Parts = append(result.Parts, advise(w))
	}
	if err != nil {
		result.Parts = append(result.Parts, skip(Explain(err).What))
	}
	return result, nil
}
