package ops

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/base/route"
	"outbox-relay/internal/store/provenance"
	"outbox-relay/recovery"
	"outbox-relay/relay"
)

// Adopt lets an outbox that was moved continue in its stream: see relay.Adoption.
type Adopt struct {
	Config relay.Config
	Log    *slog.Logger
	In     io.Reader     // the answer to the question; read only if it is a terminal
	Out    io.Writer     // what was found, and what is done
	Err    io.Writer     // the question
	Wait   time.Duration // how long nobody may have published before this relay continues
	// IDsKept says that the rows have kept their ids, where that can't be seen.
	IDsKept bool
	DryRun  bool // only say what was found, and what would be done
	Yes     bool // do not ask
	// StreamLost says that the stream was deleted, or restored from an older backup.
	StreamLost bool
	// Override names another decision of relay.Override; empty: there is none.
	Override string
}

// Run looks at both ends, says what it will do, asks, and does it. It can be stopped and repeated at any time.
func (a Adopt) Run(ctx context.Context) error {
	if a.StreamLost {
		a.Override = "stream-lost"
	}
	run := a.runMove
	if a.Override != "" {
		run = a.runOverride
	}
	return Admin{Postgres: a.Config.Postgres, Table: a.Config.Table}.explainLockConflict(ctx, run(ctx))
}

func (a Adopt) runMove(ctx context.Context) error {
	found, err := relay.PrepareAdoption(ctx, a.Config, a.IDsKept, a.Log)
	if err != nil {
		return err
	}
	defer found.Close()
	found.Silence = a.Wait
	tell := func(format string, args ...any) { printLine(a.Out, format, args...) }
	cp, server, stream := found.Facts.Checkpoint, found.Facts.Server, found.Stream
	if cp.Stream == route.AnyStream {
		tell("checkpoint: from Postgres cluster %s, for any stream: nothing stops the other relay, and what it has published since the copy repeats", cp.SystemID)
	} else {
		tell("checkpoint: from Postgres cluster %s, at sequence %d of stream %s", cp.SystemID, cp.Sequence, cp.Stream)
	}
	tell("this cluster: %s", server.SystemID)
	if system, slot := stream.Owner(); slot != "" {
		tell("stream %s: belongs to the relay with slot %s of Postgres cluster %s, last sequence %d", stream.Stream.Name, slot, system, stream.Stream.Last)
	} else if stream.Stream.Name != route.AnyStream {
		tell("stream %s: not created by a relay, last sequence %d", stream.Stream.Name, stream.Stream.Last)
	}
	if found.Move == (recovery.Move{}) {
		tell("Outbox and stream already belong together: nothing to do.")
		return nil
	}
	tell("To do:")
	for _, step := range found.Steps() {
		tell("- %s", step)
	}
	if a.DryRun {
		return nil
	}
	if !a.Yes {
		if err := (Admin{In: a.In, Err: a.Err}).confirm(ctx, "Has the other relay stopped, and should this one continue?"); err != nil {
			return err
		}
	}
	if err := found.Adopt(ctx, func(step string) { tell("%s ...", step) }); err != nil {
		return err
	}
	tell("Done. Start the relay.")
	return nil
}

func (a Adopt) runOverride(ctx context.Context) error {
	needless := "No such fault stops the relay"
	question := "Are the URLs and variables those of the relay, and do you accept this?"
	done := "Done. Start the relay, and run `outbox-relay status`: it says how to repair a gap."
	switch a.Override {
	case "stream-lost":
		needless = "The stream reaches the checkpoint"
		question = "Is this the right NATS, and are the messages lost for good?"
	case "publish-again":
		needless = "With these variables, no rows of former settings stop a start"
		question = "Are these the new variables, and may consumers get all these rows now?"
		done = "Done. Start the relay with these variables. The consent holds for this one change."
	}
	approved := false
	err := relay.Override(ctx, a.Config, a.Log, a.Override, func(steps []string) (_ bool, err error) {
		if len(steps) == 0 {
			printLine(a.Out, "%s: nothing to do.", needless)
			return false, nil
		}
		printLine(a.Out, "To do:")
		for _, step := range steps {
			printLine(a.Out, "- %s", step)
		}
		if approved = !a.DryRun; approved && !a.Yes {
			err = Admin{In: a.In, Err: a.Err}.confirm(ctx, question)
		}
		return approved, err
	})
	if approved && err == nil {
		printAdvice(a.Out, "%s", done)
	}
	return err
}

// ForgetPublishers records that the publishers which the relay has met in its stream are gone. The relay may be running.
func (a Admin) ForgetPublishers(ctx context.Context, dryRun, yes bool) error {
	return a.use(ctx, nil, func(conn *pgx.Conn) error {
		facts, err := provenance.Read(ctx, conn, a.Table)
		switch {
		case errors.Is(err, pgx.ErrNoRows), err == nil && !facts.HasRegularPublisher():
			printLine(a.Out, "Slot %s remembers no other publisher: nothing to do.", a.Table.Slot)
			return nil
		case err != nil:
			return err
		}
		printLine(a.Out, "To do: forget the other publishers. If one still publishes to a work queue, a crash of the relay can then lose events.")
		if !dryRun && !yes {
			err = a.confirm(ctx, "Does only the relay publish to the stream from now on?")
		}
		if dryRun || err != nil {
			return err
		}
		if err = facts.ForgetPublisher(ctx); err == nil {
			printLine(a.Out, "Done. It takes effect 32 events after the relay's next start.")
		}
		return err
	})
}
