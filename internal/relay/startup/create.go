package startup

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/fault"
	"outbox-relay/internal/inspect"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/relay/endpoints"
	"outbox-relay/replication"
)

// This file has the first run, which creates the checkpoint and the slot.

// checkOldRows stops a first run whose backfill would publish rows that seem to be published already.
func checkOldRows(ctx context.Context, e *endpoints.Conns) error {
	for _, table := range e.DB.Tables.Usable().All() {
		if err := inspect.CheckOldRows(ctx, e.DB.SQL, table); err != nil && !e.DB.FailsAlone(err) {
			return err
		}
	}
	return nil
}

// createdSlot describes a slot that this start has created. It is zero if the slot existed.
type createdSlot struct {
	// beginsAt is the LSN from which the slot delivers.
	beginsAt pglogrepl.LSN
	// backlog has the snapshot of the rows before that LSN. It is nil unless Config.Backfill is set.
	backlog *outbox.Backlog
}

// createCheckpointAndSlot writes the checkpoint first. So after a crash in between, the slot is missing
// and the checkpoint says "creating", and the next start continues. In the other order there would be a
// slot without a checkpoint, which could be anybody's. The rows that the slot's snapshot sees are the
// backlog.
func createCheckpointAndSlot(ctx context.Context, e *endpoints.Conns) (createdSlot, error) {
	state, err := e.DB.Table.State(ctx, e.DB.SQL)
	if err != nil {
		return createdSlot{}, err
	}
	err = e.DB.Store.Create(ctx, record.Checkpoint{SystemID: e.System.ID, Timeline: e.System.Timeline,
		Stream: e.Stream.Name, StreamCreated: e.Stream.Created, Sequence: e.Stream.Last, Publication: state.Publication})
	if err != nil {
		return createdSlot{}, err
	}
	// If a first run wants the pending rows, its sweep surprises nobody. Only then the checkpoint has never been claimed.
	if !e.Config.LeavesOldRows {
		if err := e.DB.Tables.RecordFollows(ctx, 0); err != nil && !errors.Is(err, checkpoint.ErrSuperseded) {
			return createdSlot{}, err
		}
	}
	if e.Config.Backfill {
		return createSlotWithBacklog(ctx, e)
	}
	created, err := createSlot(ctx, e)
	if err != nil {
		return createdSlot{}, err
	}
	return createdSlot{beginsAt: created.Point}, reportPending(ctx, e)
}

func createSlotWithBacklog(ctx context.Context, e *endpoints.Conns) (createdSlot, error) {
	backlog, err := openBacklog(ctx, e)
	if err != nil {
		return createdSlot{}, err
	}
	created, err := createSlot(ctx, e)
	if err == nil {
		err = backlog.Take(ctx, created.Snapshot)
	}
	if err != nil {
		backlog.Close()
		return createdSlot{}, err
	}
	return createdSlot{beginsAt: created.Point, backlog: backlog}, nil
}

// createSlot creates the slot, and reports the transaction that it waits for.
func createSlot(ctx context.Context, e *endpoints.Conns) (created replication.Created, err error) {
	if warning := provenance.WarnOfUnreadOutbox(ctx, e.DB.SQL, e.Config.Table); warning != nil {
		e.Report.Log.Warn("the relay's variables seem to be missing", "reason", warning.What, "remedy", warning.Remedy)
	}
	e.Report.Log.Info("creating the slot: this waits for every transaction that is open in the cluster", "slot", e.DB.Table.Slot)
	telling, stop := context.WithCancel(ctx)
	var teller sync.WaitGroup
	teller.Go(func() { reportOpenTransactions(telling, e) })
	created, err = e.Walsender.CreateSlot(ctx, e.DB.Table.Slot, e.Server.Version >= 170000)
	stop()
	teller.Wait()
	e.Report.Board.Clear(problem.SlotAwaitsPrepared, "")
	e.Report.Board.Clear(problem.SlotAwaitsTransaction, "")
	if err == nil {
		e.Report.Log.Info("created the slot", "slot", e.DB.Table.Slot, "lsn", created.Point.String())
	}
	return created, err
}

// reportPending warns about pending rows that are not published because OUTBOX_BACKFILL is false.
func reportPending(ctx context.Context, e *endpoints.Conns) error {
	if m := e.DB.Table.Mapping(); m.ReadOnly && !m.HasMarker() { // no row says that it is pending
		return nil
	}
	pending, err := e.DB.Tables.Usable().HasPending(ctx, e.DB.SQL)
	if pending {
		warnOfOldRows(e)
	}
	return err
}

func warnOfOldRows(e *endpoints.Conns) {
	e.Report.Log.Warn("pending rows from before the slot are not published", "table", e.DB.Table.String(),
		"remedy", "if they need events, run "+fault.Replay+": a later OUTBOX_BACKFILL=true doesn't publish them")
}

// reportOpenTransactions names every few seconds the transaction that the creation of the slot waits for.
// It uses the SQL connection until ctx ends, and the caller must not use it meanwhile.
func reportOpenTransactions(ctx context.Context, e *endpoints.Conns) {
	for wait.For(ctx, 5*time.Second) == nil {
		// If the connection is broken, its next user finds that.
		oldest, _ := postgres.FindOldestTransaction(context.WithoutCancel(ctx), e.DB.SQL)
		if oldest == nil {
			continue
		}
		since := "not shown to this role"
		if oldest.Began != nil {
			since = oldest.Began.UTC().Format(time.RFC3339)
		}
		board := e.Report.Board
		if oldest.IsPrepared() {
			board.Withdraw(problem.SlotAwaitsTransaction)
			board.Raise(problem.SlotAwaitsPrepared, "", "slot", e.DB.Table.Slot, "gid", quote.Literal(oldest.GID), "database", oldest.Database,
				"since", since, "remedy", oldest.AdviseEnding())
		} else {
			board.Withdraw(problem.SlotAwaitsPrepared)
			board.Raise(problem.SlotAwaitsTransaction, "", "slot", e.DB.Table.Slot, "pid", oldest.PID, "since", since, "remedy", oldest.AdviseEnding())
		}
	}
}
