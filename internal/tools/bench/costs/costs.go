// Package costs measures what the outbox costs Postgres: recording outcomes in each mode,
// with and without HOT updates, what retention does to writers, what the walsender
// uses by publication and options, by its reader, for large transactions and for each
// more slot, and what an insert is made of. It uses the relay's own statements on a
// throw-away Postgres, and compares within one run only: rounds alternate, and their
// medians count. Linux only, for it reads the CPU time of backends from /proc.
//
//	POSTGRES_VERSION=18 go run ./internal/tools/bench costs recording
//	POSTGRES_VERSION=18 go run ./internal/tools/bench costs retention
//	POSTGRES_VERSION=18 go run ./internal/tools/bench costs walsender
//	POSTGRES_VERSION=18 go run ./internal/tools/bench costs readers
//	POSTGRES_VERSION=18 go run ./internal/tools/bench costs large
//	POSTGRES_VERSION=18 go run ./internal/tools/bench costs slots
//	POSTGRES_VERSION=18 go run ./internal/tools/bench costs insert
package costs

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

// Run takes the measurement that the first argument names, and prints it to out.
func Run(ctx context.Context, args []string, out io.Writer) error {
	measurements := map[string]func(context.Context, []string, io.Writer) error{
		"recording": recording, "retention": retention, "walsender": walsender, "readers": readers, "large": large, "slots": slots, "insert": insert,
	}
	if len(args) == 0 || measurements[args[0]] == nil {
		return fmt.Errorf("pass what to measure: one of %s", strings.Join(slices.Sorted(maps.Keys(measurements)), ", "))
	}
	return measurements[args[0]](ctx, args[1:], out)
}

func flags(name string) *flag.FlagSet { return flag.NewFlagSet("costs "+name, flag.ContinueOnError) }

// rounds has each round done on a new server, which it describes, and returns how many were.
func rounds(ctx context.Context, flags *flag.FlagSet, args []string, out io.Writer, settings map[string]string, round func(s *measure.Server, number int) error) (done int, err error) {
	wanted := flags.Int("rounds", 5, "how often each is measured")
	if err := flags.Parse(args); err != nil {
		return 0, err
	}
	s, err := measure.Start(ctx, settings)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	fmt.Fprintf(out, "Postgres %d, %d CPUs\n\n", s.Postgres.Version(), runtime.NumCPU())
	for ; done < *wanted; done++ {
		if err := round(s, done); err != nil {
			return done, err
		}
	}
	return done, nil
}

// within makes a database with an outbox, lets use work in it, and drops it. prepare is SQL to run
// before.
func within(ctx context.Context, s *measure.Server, prepare string, use func(*measure.Database) error) error {
	d, err := s.NewDatabase(ctx, 0)
	if err != nil {
		return err
	}
	if _, err = d.SQL.Exec(ctx, prepare); err == nil {
		err = use(d)
	}
	return errors.Join(err, d.Drop(ctx))
}

// piledUp is within with the backlog behind so many slots, which have their numbers as names.
func piledUp(ctx context.Context, s *measure.Server, prepare string, slots int, b measure.Backlog, use func(*measure.Database) error) error {
	return within(ctx, s, prepare, func(d *measure.Database) error {
		for i := range slots {
			if err := d.CreateSlot(ctx, i); err != nil {
				return err
			}
		}
		if err := b.Write(ctx, d); err != nil {
			return err
		}
		return use(d)
	})
}

// planned connects, and has statements planned as the relay's are: for each batch.
func planned(ctx context.Context, d *measure.Database) (*pgx.Conn, error) {
	conn, err := pgx.Connect(ctx, d.URL)
	if err == nil {
		_, err = conn.Exec(ctx, `set plan_cache_mode = force_custom_plan`)
	}
	return conn, err
}

// meter adds up what statements on one connection cost.
type meter struct {
	conn *pgx.Conn
	sql  *pgx.Conn // asks where WAL ends
	cpu  time.Duration
	wal  float64 // bytes
}

// measure runs use, which works on the meter's connection alone.
func (m *meter) measure(ctx context.Context, use func() error) error {
	wal, cpu, err := m.read(ctx)
	if err != nil {
		return err
	}
	if err := use(); err != nil {
		return err
	}
	walAfter, cpuAfter, err := m.read(ctx)
	m.wal += walAfter - wal
	m.cpu += cpuAfter - cpu
	return err
}

func (m *meter) read(ctx context.Context) (wal float64, cpu time.Duration, err error) {
	wal, err = postgres.Value[float64](ctx, m.sql, `select (pg_current_wal_insert_lsn() - '0/0')::float8`)
	if err != nil {
		return 0, 0, err
	}
	cpu, err = backendCPU(m.conn)
	return wal, cpu, err
}

// backendCPU is the time that the connection's backend has run.
func backendCPU(conn *pgx.Conn) (time.Duration, error) {
	return machine.ProcessCPU(int(conn.PgConn().PID()))
}
