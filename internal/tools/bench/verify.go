package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os/exec"
	"syscall"
	"time"

	"outbox-relay/internal/ops/locate"
	"outbox-relay/internal/ops/verify"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

// benchVerify lets the relay publish a backlog, and measures verify and show on the same events.
func benchVerify(ctx context.Context, args []string, out io.Writer) (err error) {
	flags := flag.NewFlagSet("bench verify", flag.ContinueOnError)
	events := flags.Int("events", 1_000_000, "a multiple of 1000")
	mode := flags.String("after-publish", "mark", "mark, or keep, with which the relay is fastest")
	if err := flags.Parse(args); err != nil {
		return err
	}
	s, err := newServers(ctx, false, "")
	defer func() { err = errors.Join(err, s.close()) }()
	if err != nil {
		return err
	}
	return s.withPublisher(ctx, *mode, 0, 1, func(p publisher) error {
		if err := writeNumberedRows(ctx, p.db, *events); err != nil {
			return err
		}
		began := time.Now()
		err := p.drain(ctx, *events, func(r *relay) error {
			cpu, err := machine.ProcessCPU(r.Pid())
			_, _ = fmt.Fprintf(out, "relay: %.2f s, %.2f s of CPU\n", time.Since(began).Seconds(), cpu.Seconds())
			return err
		})
		if err != nil {
			return err
		}
		env := []string{"OUTBOX_AFTER_PUBLISH=" + *mode, "OUTBOX_POSTGRES_URL=" + p.db.URL, "OUTBOX_NATS_URL=" + p.broker.url(), "OUTBOX_SLOT=" + p.db.Slot("relay")}
		return s.measureCommands(ctx, env, *events, out)
	})
}

// writeNumberedRows leaves out the trigger, which would take longer than the measurement.
func writeNumberedRows(ctx context.Context, d *measure.Database, rows int) error {
	return postgres.Each(ctx, d.SQL, `set synchronous_commit = off`, `alter table events disable trigger on_events_create`,
		fmt.Sprintf(`do $$ begin for t in 0..%d loop
			insert into events (id, version, status, created_at, aggregate_type, aggregate_id, event_type, payload)
			select 'event_' || lpad((t * 1000 + i)::text, 26, '0'), 0, 'pending', now(), 'order', 'order-' || i, 'created',
				(select jsonb_build_object('order', t, 'text', repeat(md5(t::text), 5))) from generate_series(1, 1000) i;
			commit;
		end loop; end $$`, rows/1000-1), `alter table events enable trigger on_events_create`)
}

func (s *servers) measureCommands(ctx context.Context, env []string, events int, out io.Writer) error {
	var report verify.Report
	if err := s.measureCommand(ctx, env, out, &report, "verify"); err != nil {
		return err
	}
	if report.Matched != int64(events) {
		return fmt.Errorf("verify has matched %d of %d events", report.Matched, events)
	}
	for _, n := range []int{1, events / 3, events} {
		var found locate.Result
		if err := s.measureCommand(ctx, env, out, &found, "show", fmt.Sprintf("event_%026d", n)); err != nil {
			return err
		}
		if found.Events[0].Message == nil {
			return fmt.Errorf("show has not located event %d", n)
		}
	}
	return nil
}

// measureCommand prints the time and memory that a command takes, and decodes its output.
func (s *servers) measureCommand(ctx context.Context, env []string, out io.Writer, result any, args ...string) error {
	var log bytes.Buffer
	cmd := exec.CommandContext(ctx, s.relayProgram, append(args, "--json")...)
	cmd.Env = env
	cmd.Stderr = &log
	began := time.Now()
	document, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("%s: %w\n%s%s", args[0], err, document, &log)
	}
	used := cmd.ProcessState
	_, _ = fmt.Fprintf(out, "%s: %.2f s, %.2f s of CPU, %d MiB\n", args[0], time.Since(began).Seconds(), (used.UserTime() + used.SystemTime()).Seconds(),
		used.SysUsage().(*syscall.Rusage).Maxrss>>10)
	return json.Unmarshal(document, result)
}
