package startup

import (
	"context"
	"strings"
	"time"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/recovery"
	"outbox-relay/internal/relay/audit"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/sink"
)

// newAuditor returns an auditor that uses the SQL connection directly, which is possible until a session runs.
func newAuditor(e *endpoints.Conns, cp record.Checkpoint) *audit.Auditor {
	return audit.New(audit.Config{Client: e.Client, Report: e.Report, Checkpoint: cp,
		Patterns: strings.Fields(e.Config.Sink(e.System).Stream.Subjects),
		UseStore: func(ctx context.Context, use func(context.Context, *checkpoint.Store) error) error {
			return use(ctx, e.DB.Store)
		},
		UseFacts: func(ctx context.Context, use func(context.Context, *provenance.Record) error) error {
			facts, err := provenance.Read(ctx, e.DB.SQL, e.DB.Table)
			if err != nil {
				return err
			}
			return use(ctx, facts)
		}})
}

// inspectCheckpointMessage records a hole at the checkpoint, which may be nil. Call it before moving or replacing the
// checkpoint. If the checkpoint stays, the session's sender makes the same inspection. natsCtx limits the requests to NATS.
func inspectCheckpointMessage(ctx, natsCtx context.Context, e *endpoints.Conns, cp *record.Checkpoint) error {
	if cp == nil || cp.Stream != e.Stream.Name || cp.Sequence > e.Stream.Last {
		return nil
	}
	return newAuditor(e, *cp).RecordHoleAtCheckpoint(ctx, natsCtx)
}

// inspectionTimer adds up the time that a start spends on inspections. They may use half of the budget, and the session's sender the rest.
type inspectionTimer struct{ spent time.Duration }

// inspect is inspectCheckpointMessage within that time.
func (t *inspectionTimer) inspect(ctx context.Context, e *endpoints.Conns, cp record.Checkpoint) error {
	return t.limit(ctx, e, func(natsCtx context.Context) error { return inspectCheckpointMessage(ctx, natsCtx, e, &cp) })
}

// limit calls the function with a context that ends when that time is used up.
func (t *inspectionTimer) limit(ctx context.Context, e *endpoints.Conns, inspect func(context.Context) error) error {
	began := time.Now()
	left := sink.InspectionBudget(e.Stream.Replicated)/2 - t.spent
	defer func() { t.spent += min(time.Since(began), left) }()
	limited, cancel := context.WithTimeout(ctx, left)
	defer cancel()
	return inspect(limited)
}

// describeResending says which sequences the session gives to the same events as earlier sessions did, if the stream has lost them.
func describeResending(a acquisition, m matching, hasEventSetChanged bool) audit.Resending {
	cp := m.checkpoint
	plan := a.plan
	if cp.Foreign || cp.Others != "" || m.found.Shifted() || plan.AwaitCopies || plan.Missed != "" || hasEventSetChanged {
		return audit.Resending{}
	}
	// The checkpoint has gone back for a refill, so only the lost messages show how far it was.
	recorded := max(plan.Checkpoint.Sequence, a.refill.lastSequence)
	return audit.Resending{MaxSequence: max(cp.Sequence, a.refill.lastSequence) + uint64(a.earlier.Events),
		Earlier: provenance.Sending{RecordedSequence: recorded, RecordedPosition: plan.Checkpoint.Position, End: a.earlier.End}}
}

// mayReuseSequences reports whether new events might get sequences that a consumer has already seen. That can happen if the stream has
// lost its last messages.
//
// The relay notices a loss only up to its checkpoint. So the result is also true if unrecorded messages may have existed after it, and the
// session won't resend exactly those.
func mayReuseSequences(e *endpoints.Conns, a acquisition, m matching) bool {
	// OUTBOX_FOLLOW=rows publishes a row's current content, which may have changed since the crash. So a resent message need not be the
	// same as before.
	resendsExactly := m.resending != (audit.Resending{}) && !e.DB.Table.Columns.FollowsRows
	hasUnrecordedEvents := !recovery.StoppedCleanly(a.checkpoint) || a.plan.AwaitCopies
	isFirstStart := a.lineage.Checkpoint.Phase == record.Creating || m.facts.LastAdoption().AwaitsStart
	hasOthers := m.checkpoint.Foreign || m.checkpoint.Others != "" || m.found.Shifted()
	return a.plan.Forgotten != "" || checkpoint.IsRefilling(a.checkpoint) || isFirstStart || hasOthers || hasUnrecordedEvents && !resendsExactly
}
