package facts

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/checkpoint"
	"outbox-relay/checkpoint/provenance"
	"outbox-relay/internal/base/wait"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/recovery"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

// addStartFacts adds the slot, the checkpoint, and the facts by which a start decides.
func (r *reader) addStartFacts() {
	s := r.set
	table := s.Settings.Relay.Table
	s.Slot = fromPostgres(r, func(ctx context.Context, conn *pgx.Conn) (*replication.Slot, error) {
		return replication.FindSlot(ctx, conn, table.Slot)
	})
	s.Progress = fromPostgres(r, func(ctx context.Context, conn *pgx.Conn) (checkpoint.Progress, error) {
		return checkpoint.NewStore(conn, table).Progress(ctx)
	})
	s.IsOnTime = fromPostgres(r, func(ctx context.Context, conn *pgx.Conn) (bool, error) {
		return awaitLease(ctx, conn, table.Slot)
	})
	s.OldestTransaction = fromPostgres(r, findLastingTransaction)
	s.Record = fromUsableTables(r, readRecord)
	s.Owner = Once(r.readOwner)
	s.Start = fromPostgres(r, r.readStart)
	s.StartWithPublication = fromPostgres(r, r.readStartWithPublication)
	s.StartWithStream = fromNATS(r, r.readStartWithStream)
}

// awaitLease gives a relay that has just started or caught up a moment to say that it is on time.
func awaitLease(ctx context.Context, conn *pgx.Conn, slot string) (hasLease bool, err error) {
	deadline := time.Now().Add(5 * time.Second)
	err = wait.Until(ctx, 250*time.Millisecond, func() (_ bool, err error) {
		hasLease, err = postgres.HasOnTimeLease(ctx, conn, slot)
		return hasLease || time.Now().After(deadline), err
	})
	return hasLease, err
}

// findLastingTransaction returns the oldest open transaction, unless that ends within a moment. A busy server always has some
// transaction open, and the role may not see its age.
func findLastingTransaction(ctx context.Context, conn *pgx.Conn) (*postgres.OpenTransaction, error) {
	const moment = 2 * time.Second
	first, err := postgres.FindOldestTransaction(ctx, conn)
	if first == nil || first.Began != nil && first.SeenAt.Sub(*first.Began) >= moment {
		return first, err
	}
	if err := wait.For(ctx, moment); err != nil {
		return nil, err
	}
	second, err := postgres.FindOldestTransaction(ctx, conn)
	if second == nil || second.XID != first.XID {
		return nil, err
	}
	return second, nil
}

func readRecord(ctx context.Context, conn *pgx.Conn, tables outbox.Table) (*provenance.Record, error) {
	record, err := provenance.Read(ctx, conn, tables)
	if errors.Is(err, pgx.ErrNoRows) {
		return provenance.NewEmpty(conn, tables), nil
	}
	return record, err
}

// HasRunningRelay reports whether a relay is known to hold the slot.
func (s *Set) HasRunningRelay(ctx context.Context) bool {
	progress, _ := s.Progress(ctx)
	slot, _ := s.Slot(ctx)
	return progress.Checkpoint != nil && slot != nil && slot.Active
}

// readOwner trusts the checkpoint while a relay runs, which has compared it with the server. That spares a walsender.
func (r *reader) readOwner(ctx context.Context) (sink.StreamConfig, error) {
	if progress, _ := r.set.Progress(ctx); progress.Checkpoint != nil {
		r.systemID = progress.Checkpoint.SystemID
	}
	if !r.set.HasRunningRelay(ctx) {
		system, _ := r.set.System(ctx) // the check of the checkpoint reports a failure
		r.systemID = cmp.Or(system.ID, r.systemID)
	}
	return r.set.Settings.Relay.Sink(replication.System{ID: r.systemID}).Stream, nil
}

func (r *reader) readStart(ctx context.Context, _ *pgx.Conn) (recovery.Facts, error) {
	if _, err := r.set.Owner(ctx); err != nil { // it identifies the server if that is necessary
		return recovery.Facts{}, err
	}
	start, err := r.set.Examination.Facts(ctx)
	if cp := start.Checkpoint; cp != nil && start.Server.SystemID == "" {
		start.Server = recovery.Server{SystemID: cp.SystemID, Timeline: cp.Timeline}
	}
	return start, err
}

func (r *reader) readStartWithPublication(ctx context.Context, _ *pgx.Conn) (recovery.Facts, error) {
	start, err := r.set.Start(ctx)
	if err == nil {
		err = r.set.Examination.AddPublication(ctx, &start)
	}
	return start, err
}

func (r *reader) readStartWithStream(ctx context.Context, client *sink.Client) (recovery.Facts, error) {
	start, err := r.set.Start(ctx)
	if err != nil || start.Checkpoint == nil {
		return start, err
	}
	streams, err := r.set.Streams(ctx)
	if err != nil {
		return start, err
	}
	// A user who may not read messages can still compare the sequences.
	if errors.As(client.TryRead(ctx, streams[0].Description.Stream), new(*sink.DeniedError)) {
		withoutID := *start.Checkpoint
		withoutID.MessageID = ""
		start.Checkpoint = &withoutID
	}
	err = r.set.Examination.AddStream(ctx, &start)
	return start, err
}
