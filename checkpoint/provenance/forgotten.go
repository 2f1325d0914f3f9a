package provenance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/sink"
	"outbox-relay/sink/route"
)

// This file compares a configuration with the records of earlier relays, to find variables that were forgotten.

// ErrSameSlot is the cause of a fault of CheckForgottenVariables if the other relay has the configured slot.
var ErrSameSlot = errors.New("the slot is another outbox's")

// CheckForgottenVariables returns a fault if the configuration has the default outbox, which isn't installed, while a relay has
// a checkpoint for another one, or the publication has another one.
func CheckForgottenVariables(ctx context.Context, conn *pgx.Conn, t outbox.Table) (found error) {
	if !isDefaultOutbox(t) {
		return nil
	}
	isAbsent, _ := postgres.Value[bool](ctx, conn, `select not exists (select from pg_catalog.pg_attribute
		where attrelid = pg_catalog.to_regclass($1) and attname = 'failed_reasons')`, t.String()) // the caller's own checks report an error
	if !isAbsent {
		return nil
	}
	for _, relay := range ListRelays(ctx, conn) {
		f := &fault.Error{
			What: fmt.Sprintf("OUTBOX_TABLE has its default, but the database has a relay's checkpoint for %s (slot %s)",
				cmp.Or(relay.Table, "another table"), relay.Slot),
			Remedy: "if you mean that relay, set its OUTBOX_TABLE and its other variables, or " + fault.NameEnvFile +
				"; otherwise check OUTBOX_POSTGRES_URL; for an additional outbox, set OUTBOX_TABLE, OUTBOX_SLOT and OUTBOX_PUBLICATION"}
		switch {
		case relay.Schema == t.Schema && cmp.Or(relay.Table, t.String()) == t.String():
		case relay.Slot == t.Slot:
			f.Cause = ErrSameSlot
			return f
		case t.Slot == "outbox_relay":
			found = f
		}
	}
	return cmp.Or(found, checkPublishedOutbox(ctx, conn, t))
}

func isDefaultOutbox(t outbox.Table) bool {
	return t.Schema == "public" && t.Name == "events" && !t.Columns.AsIs && t.Columns.Names == nil && !t.Several()
}

// otherOutboxes selects the outboxes of publication $1 that are not in schema $2.
var otherOutboxes = `select name from (` + postgres.PublishedOutboxes("$1") + `) as outboxes where schema <> $2`

// checkPublishedOutbox returns a fault if the table's publication has an outbox in another schema. Until a relay has started, that
// is the only trace of an installation.
func checkPublishedOutbox(ctx context.Context, conn *pgx.Conn, t outbox.Table) error {
	other, _ := postgres.Value[string](ctx, conn, otherOutboxes+` limit 1`, t.Publication, t.Schema) // the caller's own checks report an error
	if other == "" {
		return nil
	}
	return &fault.Error{
		What:   fmt.Sprintf("OUTBOX_TABLE has its default, but the installed outbox is %s", other),
		Remedy: "set OUTBOX_TABLE=" + quote.Shell(other) + ", or " + fault.NameEnvFile + "; for an additional outbox, set OUTBOX_TABLE, OUTBOX_SLOT and OUTBOX_PUBLICATION",
	}
}

// WarnOfUnreadOutbox returns a warning if the configuration has the default outbox, while its publication also has another one
// that no other slot could read. That is the state after a migrate without OUTBOX_TABLE has installed a second outbox. It is only a
// warning, since the other outbox may be that of a relay which hasn't started yet.
func WarnOfUnreadOutbox(ctx context.Context, conn *pgx.Conn, t outbox.Table) *fault.Error {
	if !isDefaultOutbox(t) {
		return nil
	}
	other, _ := postgres.Value[string](ctx, conn, otherOutboxes+` and not exists (select from pg_catalog.pg_replication_slots
		where database = pg_catalog.current_database() and slot_name <> $3) limit 1`, t.Publication, t.Schema, t.Slot) // a warning is not worth a failure
	if other == "" {
		return nil
	}
	return &fault.Error{
		What: fmt.Sprintf("no relay publishes the outbox %s, since OUTBOX_TABLE is %s.%s", other, t.Schema, t.Name),
		Remedy: "if the application writes to that outbox, see docs/frameworks.md#if-you-forgot-outbox_table; " +
			"if it is another relay's, start that relay",
	}
}

// CheckForgottenMode returns the fault of a start that must not create its stream, or nil. The checkpoint may be nil.
// Any variable that shows a choice is enough to pass, since a rollback or a spare must be able to take over.
func CheckForgottenMode(cp *record.Checkpoint, stream sink.StreamConfig) *fault.Error {
	if cp == nil || cp.Stream != route.AnyStream || !stream.IsImplicit {
		return nil
	}
	return &fault.Error{
		What: "the relay's variables seem to be missing: the last relay had OUTBOX_STREAM_MODE=any, and a start with the defaults " +
			"would publish to a new stream " + stream.Name + ", which no consumer reads",
		Remedy: fault.NameEnvFile + "; only if you want that new stream, set OUTBOX_STREAM_MODE=own",
		Cause:  sink.ErrNoStream,
	}
}

// WarnOfForgottenMode is CheckForgottenMode for a stream that exists. Such a start may be a rollback, so it only gets
// a warning, and only if events have gone to another stream.
func (f *Facts) WarnOfForgottenMode(cp *record.Checkpoint, stream sink.StreamConfig) *fault.Error {
	others := slices.DeleteFunc(slices.Clone(f.Streams), func(name string) bool { return name == stream.Name })
	if CheckForgottenMode(cp, stream) == nil || len(others) == 0 {
		return nil
	}
	return &fault.Error{
		What:   fmt.Sprintf("with OUTBOX_STREAM_MODE=any, events went to %s; with the defaults, they go only to stream %s", strings.Join(others, ", "), stream.Name),
		Remedy: "if that is a mistake, " + fault.NameEnvFile + "; send events that went to the wrong stream again with " + fault.Replay,
	}
}
