package startup

// Inboxes know an event by its source and id. So an outbox keeps its source when it is renamed or moved, and a new outbox that begins
// as a copy must get another. A move and such a copy look alike, so the operator decides: adopt declares a move.

import (
	"context"
	"fmt"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/devname"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/relay/endpoints"
)

// sourceChoice has the two sets of names that the source of the messages can have.
type sourceChoice struct {
	today provenance.SourceNames
	// earlier is nil if no earlier relay has left names.
	earlier *provenance.EarlierSource
}

func readSourceChoice(ctx context.Context, e *endpoints.Conns) (c sourceChoice, err error) {
	c.today = provenance.NewSourceNames(e.System.Database, e.DB.Table.Slot)
	c.earlier, err = provenance.FindEarlierSource(ctx, e.DB.SQL, e.DB.Table, c.today, e.System.ID, e.System.Timeline)
	return c, err
}

// mayBeCopy reports whether the earlier names may be those of another outbox.
func (c sourceChoice) mayBeCopy() bool { return c.earlier != nil && c.earlier.MayBeCopy }

// findDoubtfulSource returns the source of the earlier events if the operator must decide whether to keep it. Otherwise, as when
// OUTBOX_SOURCE has no placeholder, the result is empty.
func (c sourceChoice) findDoubtfulSource(e *endpoints.Conns) string {
	if !c.mayBeCopy() || !e.Config.Sink(e.System).Message.CloudEvents || devname.IsSlot(e.DB.Table.Slot) {
		return ""
	}
	earlier := e.Config.Source.Expand(c.earlier.Names)
	if earlier == e.Config.Source.Expand(c.today) {
		return ""
	}
	return earlier
}

// chooseSource returns a fault if the relay can't tell which source its events must have.
func chooseSource(ctx context.Context, e *endpoints.Conns) (sourceChoice, error) {
	c, err := readSourceChoice(ctx, e)
	earlier := c.findDoubtfulSource(e)
	if err != nil || earlier == "" {
		return c, err
	}
	return c, &fault.Error{
		What: fmt.Sprintf("this database may be a copy of the one whose events have the source %s (slot %s): "+
			"the relay can't tell whether it replaces that database, or is a new outbox", earlier, c.earlier.Slot),
		Remedy: "if it is a new outbox, such as another tenant's, set OUTBOX_SOURCE=" + quote.Shell(e.Config.Source.Expand(c.today)) +
			", so that inboxes don't drop its events as repeats; if it is the same outbox, moved or restored, run `outbox-relay adopt`, which keeps the source"}
}

// CheckSource returns the fault with which a start would refuse to choose the source of its events.
func CheckSource(ctx context.Context, e *endpoints.Conns) error {
	_, err := chooseSource(ctx, e)
	return err
}

// recordSource records the names of the choice, and returns the source of the session's messages. A copy that adopt hasn't
// declared a move gets today's names.
func recordSource(ctx context.Context, e *endpoints.Conns, c sourceChoice) (string, error) {
	names := c.today
	if c.earlier != nil && !c.mayBeCopy() {
		names = c.earlier.Names
	}
	configured := e.Config.Source
	source := configured.Expand(names)
	if source != configured.Expand(c.today) {
		e.Report.Log.Info("keeping the source of earlier events, although the database or the slot has another name", "source", source)
	}
	if c.earlier != nil && c.earlier.Slot == e.DB.Table.Slot && c.earlier.Names == names {
		return source, nil
	}
	return source, provenance.NoteSourceNames(ctx, e.DB.SQL, e.DB.Table, names)
}

// readSource finds out whether the command must keep a source that a start would doubt.
func (a *Adoption) readSource(ctx context.Context) (err error) {
	a.source, err = readSourceChoice(ctx, a.conns)
	a.found.DoubtfulSource = a.source.findDoubtfulSource(a.conns)
	return err
}

// keepSource records that this database is the outbox's new place.
func (a *Adoption) keepSource(ctx context.Context) error {
	if !a.source.mayBeCopy() {
		return nil
	}
	return a.source.earlier.NoteMove(ctx, a.conns.DB.SQL, a.conns.DB.Table)
}
