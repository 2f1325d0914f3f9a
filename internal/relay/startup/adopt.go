package startup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/recovery/adoption"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// Adoption implements the adopt command. It reads the facts for package adoption (adopt_facts.go), and carries out that package's
// plan (adopt_actions.go and adopt_checkpoint.go).
type Adoption struct {
	// Prepare sets these fields.
	Request adoption.Request
	Move    adoption.Move
	Facts   recovery.Facts
	Stream  sink.Description

	conns *endpoints.Conns
	// retention is how long published rows are kept, or 0 for forever.
	retention time.Duration
	// configured has the operator's settings for NATS. The copy in conns names the stream's present owner instead of this relay.
	configured sink.Config
	// found has the facts that the exported fields lack. Findings combines both.
	found   adoption.Facts
	lineage lineage
	source  sourceChoice
	// earlier is what adopt commands have recorded since the relay's last start.
	earlier provenance.Adopted
	// hasClaimed is true once Apply has claimed the checkpoint. A second call then accepts the writes of the first.
	hasClaimed bool
	// isLossAnnounced is true from the action AnnounceLoss, of this command or an interrupted one, until the loss is recorded.
	isLossAnnounced bool
	// publication is the publication's fingerprint from just before this command created the slot.
	publication string
	// consumersAhead has the consumers that the plan records.
	consumersAhead []provenance.ConsumerAhead
}

// NewAdoption returns an Adoption, which the caller must close. Pass a Conns that is configured but not yet connected.
func NewAdoption(conns *endpoints.Conns, retention time.Duration) *Adoption {
	return &Adoption{conns: conns, retention: retention}
}

// Prepare connects to Postgres and NATS, and returns the plan for the request. It changes nothing.
func (a *Adoption) Prepare(ctx context.Context, request adoption.Request) (adoption.Plan, error) {
	a.Request = request
	if err := adoption.CheckMode(a.conns.Outbox().Stream, request.Flags); err != nil {
		return adoption.Plan{}, err
	}
	if err := endpoints.InOrder(ctx, a.connect, a.Reread); err != nil {
		return adoption.Plan{}, err
	}
	if plan, err := a.Plan(); err != nil || len(plan.Steps) == 0 {
		return plan, err
	}
	if err := a.readConsumersAhead(ctx); err != nil {
		return adoption.Plan{}, err
	}
	return a.Plan()
}

// Plan returns the plan for the facts that were read last.
func (a *Adoption) Plan() (adoption.Plan, error) { return adoption.Decide(a.Findings(), a.Request) }

// connect connects to Postgres and NATS, with the same checks as a relay's start.
func (a *Adoption) connect(ctx context.Context) error {
	e := a.conns
	err := endpoints.InOrder(ctx, e.ConnectAs("outbox-relay adopt"), e.CheckServer, e.LoadTables, e.CheckSlot, a.checkIdle, e.ConnectReplication)
	if err != nil {
		return err
	}
	a.configured = e.Config.Sink(e.System)
	e.Client, err = sink.Connect(ctx, a.configured, e.Report.Log)
	return err
}

// Close closes the connections.
func (a *Adoption) Close() {
	a.conns.Close()
	if a.conns.Client != nil {
		a.conns.Client.Close()
	}
}

// checkIdle returns an error if a relay is reading from the slot.
func (a *Adoption) checkIdle(ctx context.Context) error {
	slot, err := replication.FindSlot(ctx, a.conns.DB.SQL, a.conns.DB.Table.Slot)
	if err == nil && slot != nil && slot.Active {
		err = &fault.Error{What: fmt.Sprintf("a relay of this cluster is running: process %d of Postgres reads from slot %s", slot.Reader.PID, slot.Name),
			Remedy: "stop it first"}
	}
	return err
}

// Apply carries out the plan. Before each step, it passes the step's description to begin. After an error or a crash, the same
// command can be run again.
func (a *Adoption) Apply(ctx context.Context, begin func(step string)) error {
	plan, err := a.Plan()
	if err != nil || len(plan.Steps) == 0 {
		return err
	}
	if err := a.claimUnchanged(ctx, plan); err != nil {
		return err
	}
	// If the database may be a copy, record the move even without the step KeepSource. Otherwise a later rename would make the start ask again.
	if err := a.keepSource(ctx); err != nil {
		return err
	}
	steps := plan.Steps
	for len(steps) > 0 && !adoption.FitOneTransaction(steps) {
		if err := a.runSteps(ctx, steps[:1], begin); err != nil {
			return err
		}
		if steps[0].Action != adoption.AwaitSilence {
			steps = steps[1:]
		} else if steps, err = a.planAfterSilence(ctx); err != nil {
			return fmt.Errorf("the takeover has begun, but can't continue: %w", err)
		}
	}
	return pgx.BeginFunc(ctx, a.conns.DB.SQL, func(pgx.Tx) error {
		if err := a.runSteps(ctx, steps, begin); err != nil || !plan.Has(adoption.AwaitSilence) {
			return err
		}
		return a.noteTakeover(ctx, "")
	})
}

func (a *Adoption) runSteps(ctx context.Context, steps []adoption.Step, begin func(step string)) error {
	for _, step := range steps {
		begin(step.What)
		if err := actions[step.Action](a, ctx); err != nil {
			return err
		}
	}
	return nil
}

// planAfterSilence returns the remaining steps of a takeover. It plans them again, since the other relay may have published
// more before it stopped.
func (a *Adoption) planAfterSilence(ctx context.Context) ([]adoption.Step, error) {
	if err := a.Reread(ctx); err != nil {
		return nil, err
	}
	if err := a.noteAdopted(ctx); err != nil {
		return nil, err
	}
	a.found.IsInterrupted = true
	plan, err := a.Plan()
	return slices.DeleteFunc(plan.Steps, func(s adoption.Step) bool { return s.Action <= adoption.AwaitSilence }), err
}

// claimUnchanged takes ownership of the checkpoint, unless a relay has updated it since Prepare. It records when the checkpoint
// last advanced, and any hole at its message, since the plan overwrites that evidence.
func (a *Adoption) claimUnchanged(ctx context.Context, plan adoption.Plan) error {
	e := a.conns
	read := a.Facts.Checkpoint
	if err := a.checkIdle(ctx); err != nil || read == nil {
		return err
	}
	claimed, err := e.DB.Store.Claim(ctx)
	if err != nil {
		return err
	}
	if !claimed.UpdatedAt.Equal(read.UpdatedAt) && !a.hasClaimed {
		return errors.New("nothing was done: a relay has published meanwhile")
	}
	a.hasClaimed = true
	if err := a.note(ctx, func(r *provenance.Record, ctx context.Context) error { return r.NoteStandstill(ctx, claimed) }); err != nil {
		return err
	}
	if err := a.noteAdopted(ctx); err != nil {
		return err
	}
	if plan.Has(adoption.TakeStream) || plan.Has(adoption.RenewCheckpoint) {
		if err := switchMode(ctx, e, read, new(Past)); err != nil {
			return err
		}
	}
	return inspectCheckpointMessage(ctx, ctx, e, read)
}

// note reads the checkpoint's recorded facts, and passes them to write.
func (a *Adoption) note(ctx context.Context, write func(*provenance.Record, context.Context) error) error {
	recorded, err := provenance.Read(ctx, a.conns.DB.SQL, a.conns.DB.Table)
	if err != nil {
		return err
	}
	return write(recorded, ctx)
}

func (a *Adoption) noteTakeover(ctx context.Context, systemID string) error {
	return a.note(ctx, func(r *provenance.Record, ctx context.Context) error { return r.NoteTakeover(ctx, systemID) })
}
