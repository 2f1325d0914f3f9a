package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

// throughput measures every workload, in rounds: what else the machine does falls
// on all of them.
func (s *servers) throughput(ctx context.Context, p plan, r *Report, progress io.Writer) error {
	for i := range p.rounds {
		for j := range r.Throughput {
			t := &r.Throughput[j]
			if t.Workload.Once && i < p.rounds-1 {
				continue
			}
			round, err := s.round(ctx, t.Workload, i)
			if err != nil {
				return fmt.Errorf("%s: %w", t.Workload.Name, err)
			}
			t.Rounds = append(t.Rounds, round)
			fmt.Fprintf(progress, "round %d, %s: %.0f/s, pg_recvlogical %.0f/s, discarding %.0f/s, without Postgres %.0f/s\n",
				i+1, t.Workload.Name, round.Relay.Rate, round.Recvlogical, round.Discard, round.Raw)
		}
	}
	return nil
}

// round lets everybody read the same backlog, and publishes one without Postgres.
func (s *servers) round(ctx context.Context, w Workload, number int) (r Round, err error) {
	var remote *machine.Network
	if w.Remote {
		remote = s.network
	}
	b, err := s.startBroker(ctx, w.Replicas, remote)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	d, err := s.newDatabase(ctx, w)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	end, err := s.prepare(ctx, d, b, w)
	if err != nil {
		return r, fmt.Errorf("write the backlog: %w", err)
	}
	measurements := []struct {
		name string
		run  func() error
	}{
		{"pg_recvlogical", func() (err error) { r.Recvlogical, err = s.readByRecvlogical(ctx, d, w, end); return err }},
		{"discarding", func() (err error) { r.Discard, err = readAndDiscard(ctx, d, w); return err }},
		{"without Postgres", func() (err error) { r.Raw, err = b.publishRaw(ctx, w); return err }},
		{"relay", func() (err error) { r.Relay, err = s.readByRelay(ctx, d, b, w); return err }},
	}
	for i := range measure.Turns(len(measurements), number) {
		if err := measurements[i].run(); err != nil {
			return r, fmt.Errorf("%s: %w", measurements[i].name, err)
		}
	}
	return r, nil
}

// newDatabase returns a migrated database with the workload's table.
func (s *servers) newDatabase(ctx context.Context, w Workload) (*measure.Database, error) {
	if w.OwnID == "" {
		return s.outboxes.NewDatabase(ctx, w.History)
	}
	d, err := s.outboxes.NewOwnDatabase(ctx, w.History, w.OwnID)
	if err != nil {
		return nil, err
	}
	return d, s.migrateOwnTable(ctx, d, w.settings())
}

// migrateOwnTable runs migrate with the settings of an application's table.
func (s *servers) migrateOwnTable(ctx context.Context, d *measure.Database, settings []string) error {
	migrate := exec.CommandContext(ctx, s.relayProgram, "migrate")
	migrate.Env = append([]string{"OUTBOX_POSTGRES_URL=" + d.URL}, settings...)
	if out, err := migrate.CombinedOutput(); err != nil {
		return fmt.Errorf("migrate: %w\n%s", err, out)
	}
	return postgres.Each(ctx, d.SQL, `set search_path = public, outbox_relay`)
}

// prepare makes everybody's slot, and then the backlog that they will read. It returns where WAL
// ends behind it.
func (s *servers) prepare(ctx context.Context, d *measure.Database, b *broker, w Workload) (end string, err error) {
	if err := s.makeRelaySlot(ctx, d, b, w.settings()...); err != nil {
		return "", err
	}
	if err := d.CreateSlot(ctx, "limit", "discard"); err != nil {
		return "", err
	}
	if err := w.backlog().Write(ctx, d); err != nil {
		return "", err
	}
	return postgres.Value[string](ctx, d.SQL, `select pg_current_wal_lsn()::text`)
}
