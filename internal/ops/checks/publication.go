package checks

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/ops/facts"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/problem"
)

var publicationChecks = []*Check{
	{Name: "publication", needs: []string{"table"}, judge: judgePublication},
	publicationPart("operations", "inserts only", func(p outbox.PublicationFaults) error { return p.Operations }),
	publicationPart("root", "partitions under their root", func(p outbox.PublicationFaults) error { return p.Root }),
	publicationPart("filter", "no row is left out", func(p outbox.PublicationFaults) error { return p.Filter }),
	publicationPart("columns", "all columns that the message needs", func(p outbox.PublicationFaults) error { return p.Columns }),
	publicationPart("logged", "every part of the table writes WAL", func(p outbox.PublicationFaults) error { return p.Logged }),

	// This is the start's own check of table and publication, which stops at its first fault. Its needs show all faults at once.
	{Name: "start", Scope: IdleStatus, Kind: problem.StartRefused, judge: judgeStart, unread: startUnread, causes: []string{"migrations"},
		needs: []string{"partition_key", "children", "rules", "subscriptions", "replica_identity",
			"publication_operations", "publication_root", "publication_filter", "publication_columns", "publication_logged"}},
	{Name: "other_tables", needs: []string{"start"}, applies: facts.Settings.HasSeveralTables, judge: judgeOtherTables},
	{Name: "other_migrations", needs: []string{"migrations"}, applies: facts.Settings.HasSeveralTables, judge: judgeOtherMigrations},
}

const startUnread = "it isn't known whether a relay could start"

func pickPublication(f *facts.Set) facts.Fact[outbox.PublicationFaults] { return f.Publication }

func publicationPart(name, note string, pickFault func(outbox.PublicationFaults) error) *Check {
	decide := func(faults outbox.PublicationFaults, _ facts.Settings) Result {
		return reportRefusal(pickFault(faults), "%s", note)
	}
	return &Check{Name: "publication_" + name, needs: []string{"publication"}, judge: withFact(pickPublication, decide)}
}

func judgePublication(ctx context.Context, f *facts.Set) (Result, error) {
	table := f.Settings.Relay.Table
	faults, err := f.Publication(ctx)
	if err != nil || faults.Table == nil {
		return pass("%s has the table", table.Publication), err
	}
	return report(doubtTableName(ctx, f, fault.Of(faults.Table))), nil
}

// doubtTableName replaces a remedy if the slot's relay has another table. The remedy would then publish the wrong one.
func doubtTableName(ctx context.Context, f *facts.Set, refusal *fault.Error) *fault.Error {
	table := f.Settings.Relay.Table
	relays, _ := facts.Ask(ctx, f, func(ctx context.Context, conn *pgx.Conn) ([]provenance.Relay, error) {
		return provenance.ListRelays(ctx, conn), nil
	})
	for _, r := range relays {
		if r.Slot == table.Slot && r.Table != "" && r.Table != table.String() {
			return &fault.Error{What: refusal.What,
				Remedy: "check OUTBOX_TABLE, since this slot's relay has " + r.Table + "; if it is right, run `outbox-relay migrate` as the table's owner"}
		}
	}
	return refusal
}

func judgeStart(ctx context.Context, f *facts.Set) (Result, error) {
	err := f.Query(ctx, func(ctx context.Context, conn *pgx.Conn) error {
		_, err := tableset.Check(ctx, conn, f.Settings.Relay.Table)
		return err
	})
	if refusal, isRefused := errors.AsType[*fault.Error](err); isRefused {
		return report(doubtTableName(ctx, f, refusal)), nil
	}
	return pass("a start accepts the table and its publication"), err
}
