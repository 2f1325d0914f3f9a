package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

// scales are what the relay's cost could grow with.
var scales = map[string]func(context.Context, *servers, []string, io.Writer) error{
	"backlog": scaleBacklog, "subjects": scaleSubjects, "noise": scaleNoise,
}

// scale measures how cost grows: go run ./internal/tools/bench scale backlog.
func scale(ctx context.Context, args []string, out io.Writer) error {
	if len(args) == 0 || scales[args[0]] == nil {
		return fmt.Errorf("say what is to grow: one of %s", strings.Join(slices.Sorted(maps.Keys(scales)), ", "))
	}
	s, err := newServers(ctx, false, "")
	if err == nil {
		fmt.Fprintf(out, "Postgres %d, NATS %s, load average %s\n\n", s.outboxes.Postgres.Version(), natsVersion, machine.Load())
		err = scales[args[0]](ctx, s, args[1:], out)
	}
	return errors.Join(err, s.close())
}

func scaleFlags(name string) *flag.FlagSet {
	return flag.NewFlagSet("bench scale "+name, flag.ContinueOnError)
}

// pile is a backlog of 100 events per transaction, keep, cloudevents, one replica.
func pile(events, aggregates int, noise bool) measure.Backlog {
	return measure.Backlog{Events: events, PerTransaction: 100, Aggregates: aggregates, Noise: noise}
}

// scaleSettings give each aggregate a subject.
var scaleSettings = append(base.settings(), "OUTBOX_SUBJECT=events.{aggregate_type}.{aggregate_id}")

// onScale runs use with a broker, and a database with the relay's slot and stream.
func (s *servers) onScale(ctx context.Context, use func(*broker, *measure.Database) error) (err error) {
	b, err := s.startBroker(ctx, 1, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	d, err := s.outboxes.NewDatabase(ctx, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.Drop(ctx)) }()
	if err := s.makeRelaySlot(ctx, d, b, scaleSettings...); err != nil {
		return err
	}
	return use(b, d)
}

// sampled lets the relay take the backlog, and looks at it whenever the stream has
// got that many more events, to the last one. The first sample is of the first
// event, so that starting is not in the figures.
func (s *servers) sampled(ctx context.Context, d *measure.Database, b *broker, events, every int) (samples []usage, err error) {
	before, err := b.last(ctx)
	if err != nil {
		return nil, err
	}
	r, err := s.startRelay(d, b, scaleSettings...)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.stop()) }()
	end := before + uint64(events)
	for next, last := before+1, before; last < end; next = min(before+uint64(len(samples)*every), end) {
		err := await(ctx, fmt.Sprintf("%d events", next), 20*time.Millisecond, func() (bool, error) {
			var err error
			last, err = b.last(ctx)
			return last >= next || !r.Running(), err
		})
		if err != nil {
			return samples, err
		}
		used, err := r.usage(ctx, d, b)
		if err != nil {
			return samples, err
		}
		used.events = last
		samples = append(samples, used)
	}
	return samples, nil
}

// last is the sequence of the stream's last message.
func (b *broker) last(ctx context.Context) (uint64, error) {
	info, err := b.js.Stream(ctx, stream)
	if err != nil {
		return 0, err
	}
	return info.CachedInfo().State.LastSeq, nil
}

// columns of a table of samples.
const sampleColumns = "events/s\trelay, CPU us an event\tNATS\twalsender\trelay, peak MiB\tNATS, MiB"

// between shows what was used between two samples.
func between(from, to usage) string {
	n := int(to.events - from.events)
	return fmt.Sprintf("%.0f\t%.2f\t%.1f\t%.1f\t%d\t%d", float64(n)/to.at.Sub(from.at).Seconds(), measure.Each(to.relay-from.relay, n),
		measure.Each(to.nats-from.nats, n), measure.Each(to.walsender-from.walsender, n), to.relayMemory>>20, to.natsMemory>>20)
}

// scaleBacklog measures one backlog in ten parts, so that what grows with it, or
// with the age of the stream, shows. Then the broker is started again, and the
// relay, with a small backlog behind the large one.
func scaleBacklog(ctx context.Context, s *servers, args []string, out io.Writer) (err error) {
	flags := scaleFlags("backlog")
	events := flags.Int("events", 1_000_000, "of the backlog")
	small := flags.Int("small", 100_000, "events of the backlog for the old stream")
	if err := flags.Parse(args); err != nil {
		return err
	}
	return s.onScale(ctx, func(b *broker, d *measure.Database) error {
		began := time.Now()
		if err := pile(*events, 1000, false).Write(ctx, d); err != nil {
			return err
		}
		fmt.Fprintf(out, "%d events, written in %.0f s\n\n", *events, time.Since(began).Seconds())
		samples, err := s.sampled(ctx, d, b, *events, *events/10)
		if len(samples) < 2 {
			return err
		}
		// What was measured before a fault, or before Ctrl-C, is shown all the same.
		table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(table, "events in the stream\t"+sampleColumns)
		for i := range samples[1:] {
			fmt.Fprintf(table, "%d\t%s\n", samples[i+1].events, between(samples[i], samples[i+1]))
		}
		fmt.Fprintf(table, "all\t%s\n", between(samples[0], samples[len(samples)-1]))
		if err := errors.Join(table.Flush(), err); err != nil {
			return err
		}
		return s.startAgain(ctx, d, b, *small, out)
	})
}

// startAgain measures the start on a stream that is old.
func (s *servers) startAgain(ctx context.Context, d *measure.Database, b *broker, events int, out io.Writer) error {
	if err := pile(events, 1000, false).Write(ctx, d); err != nil {
		return err
	}
	began := time.Now()
	b.stop()
	if err := b.start(ctx, 1, nil); err != nil {
		return err
	}
	if _, err := b.last(ctx); err != nil {
		return err
	}
	broker := time.Since(began)
	began = time.Now()
	samples, err := s.sampled(ctx, d, b, events, events/2)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(out, "\nstarted again: NATS has the stream after %.1f s; the relay's first event of %d more is stored after %.1f s\n%s\n%s\n",
		broker.Seconds(), events, samples[0].at.Sub(began).Seconds(),
		strings.ReplaceAll(sampleColumns, "\t", "; "), strings.ReplaceAll(between(samples[0], samples[len(samples)-1]), "\t", "; "))
	return err
}

// scaleSubjects measures the same backlog with ever more distinct subjects.
func scaleSubjects(ctx context.Context, s *servers, args []string, out io.Writer) error {
	return s.scalePiles(ctx, "subjects", args, 1_000_000, 1, out, func(events int) (piles []named) {
		for _, subjects := range []int{1, 1000, events / 10, events} {
			piles = append(piles, named{fmt.Sprint(subjects), pile(events, subjects, false)})
		}
		return piles
	})
}

// scaleNoise measures a backlog between whose transactions another table has 50
// times its WAL, next to one without.
func scaleNoise(ctx context.Context, s *servers, args []string, out io.Writer) error {
	return s.scalePiles(ctx, "noise", args, 20_000, 3, out, func(events int) []named {
		return []named{{"false", pile(events, 1000, false)}, {"true", pile(events, 1000, true)}}
	})
}

// named is a backlog, and what differs from others in a table.
type named struct {
	name    string
	backlog measure.Backlog
}

// scalePiles measures backlogs that differ by one thing, which names the table's column.
func (s *servers) scalePiles(ctx context.Context, what string, args []string, usual, often int, out io.Writer, piles func(events int) []named) error {
	flags := scaleFlags(what)
	events := flags.Int("events", usual, "of a backlog")
	rounds := flags.Int("rounds", often, "how often each is measured")
	if err := flags.Parse(args); err != nil {
		return err
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "round\t%s\tWAL, MiB\t%s\n", what, sampleColumns)
	for round := range *rounds {
		for _, p := range piles(*events) {
			figures, err := s.measurePile(ctx, p.backlog)
			if err != nil { // what was measured before is shown all the same
				return errors.Join(fmt.Errorf("%s %s: %w", what, p.name, err), table.Flush())
			}
			fmt.Fprintf(table, "%d\t%s\t%s\n", round+1, p.name, figures)
		}
	}
	return table.Flush()
}

// measurePile measures a backlog on servers of its own, from its first event, and
// says how much WAL it is.
func (s *servers) measurePile(ctx context.Context, backlog measure.Backlog) (figures string, err error) {
	err = s.onScale(ctx, func(b *broker, d *measure.Database) error {
		const wal = `select (pg_current_wal_insert_lsn() - '0/0')::bigint >> 20`
		start, err := postgres.Value[int](ctx, d.SQL, wal)
		if err != nil {
			return err
		}
		if err := backlog.Write(ctx, d); err != nil {
			return err
		}
		end, err := postgres.Value[int](ctx, d.SQL, wal)
		if err != nil {
			return err
		}
		samples, err := s.sampled(ctx, d, b, backlog.Events, backlog.Events)
		if err == nil {
			figures = fmt.Sprintf("%d\t%s", end-start, between(samples[0], samples[len(samples)-1]))
		}
		return err
	})
	return figures, err
}
