// Bench measures the relay against the limits of what is around it, on a
// throw-away Postgres and a real NATS server: pg_recvlogical, which reads the same
// backlog through the same publication into a file; a reader at the relay's own
// pace that only counts; and publishing without Postgres. What counts is their
// ratio within a round. It also measures the application's cost per event, a
// poller as the baseline, Debezium Server, the floor of a backlog, the cost at steady rates, wait, pauses at a restart or fault,
// following rows, servers at a distance, the inbox, a bulk update of another table, latency, and an idle relay.
// Linux only: it reads CPU times and memory from /proc.
//
//	go run ./internal/tools/bench                      over an hour
//	go run ./internal/tools/bench -quick               small backlogs, one round
//	go run ./internal/tools/bench -only mark -rounds 9
//	go run ./internal/tools/bench -only Debezium       downloads 780 MB once, with mvn and micromamba
//	go run ./internal/tools/bench -only ^rows          OUTBOX_FOLLOW=rows
//	go run ./internal/tools/bench -only inbox          the inbox's libraries, next to those of 1.2.0
//	go run ./internal/tools/bench -only consumers      their concurrency and memory
//	go run ./internal/tools/bench -only distance -relay ./outbox-relay   another build of the relay
//	go run ./internal/tools/bench -only builds -rounds 5 -against ./outbox-relay   two builds by turns
//	go run ./internal/tools/bench -network             also over a network, for root
//	go run ./internal/tools/bench -from bench.json -svg bench.svg
//	go run ./internal/tools/bench scale backlog        how cost grows (backlog, subjects, noise)
//	go run ./internal/tools/bench costs insert         the cost in Postgres (see package costs)
//	go run ./internal/tools/bench verify -events 1000000   verify and show, next to the relay
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"syscall"
	"time"

	"outbox-relay/internal/tools/bench/costs"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string, out io.Writer) error {
	if len(args) > 0 && args[0] == "scale" {
		return scale(ctx, args[1:], out)
	}
	if len(args) > 0 && args[0] == "costs" {
		return costs.Run(ctx, args[1:], out)
	}
	if len(args) > 0 && args[0] == "verify" {
		return benchVerify(ctx, args[1:], out)
	}
	if len(args) == 4 && args[0] == "carry" { // the bench starts it
		return carry(ctx, args[1], args[2], args[3])
	}
	if len(args) == 3 && args[0] == "poll" { // likewise
		return poll(ctx, args[1], args[2])
	}
	if len(args) == 2 && args[0] == "floor" { // likewise
		return runFloor(ctx, args[1])
	}
	if len(args) == 3 && args[0] == "delay" { // likewise
		return runDelayProxy(ctx, args[1], args[2])
	}
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	quick := flags.Bool("quick", false, "small backlogs, read once")
	rounds := flags.Int("rounds", 0, "how often everything is measured (3, quick 1)")
	only := flags.String("only", "", "regular expression: the cases whose name matches")
	network := flags.Bool("network", false, "also with the relay on a host of its own, in a network namespace: for root")
	relayBinary := flags.String("relay", "", "path of a relay to measure instead of this checkout's")
	against := flags.String("against", "", "relay binaries to compare with this one, separated by colons; use it with -only ^builds or ^pauses")
	roundTrip := flags.Duration("round-trip", 2*time.Millisecond, "delay that the proxies add to a round trip, in the cases distance and builds")
	from := flags.String("from", "", "a report in JSON to show instead of measuring")
	asJSON := flags.String("json", "", "file for the report in JSON")
	asSVG := flags.String("svg", "", "file for the picture")
	if err := flags.Parse(args); err != nil {
		return err
	}
	pattern, err := regexp.Compile(*only)
	if err != nil {
		return err
	}
	var r Report
	if *from != "" {
		r, err = readReport(*from)
	} else {
		p := newPlan(*quick, *rounds, pattern, *network)
		p.roundTrip = *roundTrip
		p.otherBuilds = filepath.SplitList(*against)
		r, err = p.run(ctx, *relayBinary, os.Stderr)
	}
	// What was measured before a fault, or before Ctrl-C, is shown all the same.
	return errors.Join(err, r.show(out), r.save(*asJSON), r.draw(*asSVG))
}

// run measures. With an error, the report has what came before it.
func (p plan) run(ctx context.Context, relayBinary string, progress io.Writer) (Report, error) {
	r := p.report()
	s, err := newServers(ctx, slices.ContainsFunc(p.workloads, func(w Workload) bool { return w.Remote }), relayBinary)
	if err == nil {
		r.Postgres = s.outboxes.Postgres.Version()
		err = errors.Join(s.runComparisons(ctx, p, &r, progress), s.throughput(ctx, p, &r, progress), s.responsiveness(ctx, p, &r, progress))
	}
	return r, errors.Join(err, s.close())
}
