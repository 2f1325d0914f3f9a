package startup

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/event/rowversion"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink/window"
)

// This file has the steps that keep changed settings from reinterpreting earlier rows and messages. Package tableset compares
// the settings, and package inspect finds the rows.

// checkFormerRowsEarly refuses a start that is sure to publish all pending rows, if some are pending only because the settings
// have changed. It comes before the first claim, so a rollback finds nothing changed. The decide phase checks any other backfill.
func checkFormerRowsEarly(ctx context.Context, e *endpoints.Conns, plan recovery.Plan) error {
	if e.Config.Table.Columns.FollowsRows {
		return checkSweep(ctx, e)
	}
	if plan.Action == recovery.Resume {
		return nil
	}
	return checkBackfill(ctx, e, nil)
}

// checkQuotedSource fails the start if earlier events may have a source with quotes. Without the quotes, inboxes wouldn't
// recognize repeats of those events.
func checkQuotedSource(e *endpoints.Conns, cp *record.Checkpoint) error {
	quoted := e.Config.Source.Quoted
	hasRunBefore := cp != nil && cp.Phase != record.Creating
	last := e.DB.Tables.Earlier().Source
	mayHaveKeptQuotes := last == "" || last == quoted
	if quoted == "" || !hasRunBefore || !mayHaveKeptQuotes {
		return nil
	}
	return &fault.Error{
		What:   "OUTBOX_SOURCE is " + quoted + ": the relay removes these quotes, but earlier events may have them in their ce-source",
		Remedy: "to keep that source, " + fault.KeepQuotesRemedy("OUTBOX_SOURCE", quoted) + "; or, if no event has the quotes, remove them",
	}
}

// checkSweep is the check for OUTBOX_FOLLOW=rows.
func checkSweep(ctx context.Context, e *endpoints.Conns) error {
	tables := e.DB.Tables
	return inspect.CheckSweep(ctx, e.DB.SQL, tables.AsConfigured(), tables.Earlier(), e.Config.PublishPending)
}

// checkBackfill is the check for OUTBOX_FOLLOW=inserts. only has the OIDs of the backfill's tables, or is nil for all.
func checkBackfill(ctx context.Context, e *endpoints.Conns, only []uint32) error {
	if e.Config.Table.Columns.FollowsRows || !e.Config.Backfill {
		return nil
	}
	tables := slices.DeleteFunc(e.DB.Tables.AsConfigured().All(), func(t outbox.Table) bool {
		return only != nil && !slices.Contains(only, t.Layout.OID)
	})
	return inspect.CheckFormerRows(ctx, e.DB.SQL, tables, e.DB.Tables.Earlier().Formers)
}

// formerRowsLimit is how long a start looks for rows of which it only warns.
const formerRowsLimit = 3 * time.Second

// recordSettings records the session's settings, and the former ones whose rows a later start must look for.
func recordSettings(ctx context.Context, e *endpoints.Conns, d decision) error {
	tables := e.DB.Tables
	formers := tables.Earlier().Formers
	hasSeenAll := !tables.HasFaultyTables()
	switch {
	case tables.Interim:
	case e.Config.Table.Columns.FollowsRows:
		if hasSeenAll || d.hasWaived {
			formers = nil
		}
	case tables.Earlier().HasNewFormer:
		if mayHaveRows := warnOfFormerRows(ctx, e, formers); hasSeenAll && !mayHaveRows {
			formers = nil
		}
	}
	rows, err := tables.ForgetWaitingVersions(ctx)
	if err != nil {
		return err
	}
	if rows > 0 {
		e.Report.Log.Warn("the settings have changed: published rows that wait for their deletion are deleted even if they were updated", "rows", rows,
			"remedy", "none needed: with OUTBOX_FOLLOW=inserts, an update is no event")
	}
	return tables.RecordSettings(ctx, e.Config.Source.Template, d.backlog.only, formers)
}

// warnOfFormerRows tells the operator of rows that only a backfill would publish. A search that fails or takes long stops nothing.
func warnOfFormerRows(ctx context.Context, e *endpoints.Conns, formers []tableset.Former) (mayHaveRows bool) {
	var found *fault.Error
	conn, err := e.ConnectAgain(ctx, "outbox-relay backfill", map[string]string{"statement_timeout": formerRowsLimit.String()})
	if err == nil {
		defer endpoints.CloseSQL(conn)
		found, err = inspect.FindFormerRows(ctx, conn, e.DB.Tables.AsConfigured().All(), formers)
	}
	if err != nil {
		found = &fault.Error{What: "they weren't counted: " + cmp.Or(fault.Of(err).Cause, err).Error(), Remedy: "run `outbox-relay doctor`"}
	}
	if found != nil {
		e.Report.Log.Warn("the settings have changed, and old rows look pending: they are published only if their inserts are still in the slot, and would stop a backfill",
			"reason", found.What, "remedy", found.Remedy)
	}
	return found != nil
}

// withoutContent returns the events with only the evidence that doesn't depend on settings: id, commit and origin.
//
// Two kinds of events keep all their evidence, since a restore may have given their ids to other events: those that committed
// after the earlier sessions, and rows from the table, which have no commit.
func withoutContent(events window.Events, mayBeRestored bool) window.Events {
	events.Evidence = slices.Clone(events.Evidence)
	for i, evidence := range events.Evidence[:events.Old] {
		if evidence.Commit != 0 || !mayBeRestored {
			events.Evidence[i] = window.Evidence{Commit: evidence.Commit, Origin: evidence.Origin}
		}
	}
	return events
}

// withoutVersions returns the messages as if they were gone, so that their rows are compared with their inserts.
func withoutVersions(messages map[string]window.Message) map[string]window.Message {
	stripped := make(map[string]window.Message, len(messages))
	for id, m := range messages {
		m.Version = rowversion.Digest{}
		stripped[id] = m
	}
	return stripped
}

// mayHaveOtherEvents reports whether the messages after the checkpoint may be those of inserts that are no events today, or the
// other way round. A gone message then can't be counted as the next event. The rows of a batch are listed, so they can.
func mayHaveOtherEvents(change tableset.Change, cp record.Checkpoint, batch record.TableBatch) bool {
	return change.Events && !recovery.StoppedCleanly(cp) && len(batch.Left()) == 0
}

// checkMatchAfterChange refuses the result of matching if it rests on settings that have changed. matchErr is the error of matching.
func checkMatchAfterChange(change tableset.Change, cp record.Checkpoint, batch record.TableBatch, hasFailedOver bool,
	found window.Found, matchErr error) error {
	_, isAmbiguous := errors.AsType[*window.AmbiguousError](matchErr)
	isOurs := func(m window.Message) bool { return m.Stranger == "" && m.Timeline != 0 && !m.Undone }
	switch {
	case isAmbiguous && mayHaveOtherEvents(change, cp, batch):
		return tableset.RefuseOtherEvents(hasFailedOver)
	case change.IDs && !recovery.StoppedCleanly(cp) && (isAmbiguous || slices.ContainsFunc(found.Unmatched, isOurs)):
		return tableset.ErrOtherIDs
	}
	return nil
}

// recordRefusal returns a refusal of checkMatchAfterChange. Usually it records nothing, so that a start with the former variables
// can still match the messages. After a failover, that start must not count the gone ones either.
func recordRefusal(ctx context.Context, e *endpoints.Conns, refusal error) error {
	if errors.Is(refusal, tableset.ErrOtherEventsAfterFailover) {
		return cmp.Or(e.DB.Store.NoteForeign(ctx), refusal)
	}
	return refusal
}
