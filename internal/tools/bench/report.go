package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"

	"outbox-relay/internal/tools/bench/measure"
)

// Report is what a run has measured, also as JSON.
type Report struct {
	Postgres   int
	NATS, Go   string
	CPUs       int
	Load       string           // averages of 1, 5 and 15 minutes before the run
	Sheets     []*measure.Sheet // of the comparisons
	Throughput []Throughput
	Latency    []Latency
	Idle       []Idle
}

// Throughput is a workload and what its rounds have shown.
type Throughput struct {
	Workload Workload
	Rounds   []Round
}

// Round is one reading of the same backlog by each, in events per second.
type Round struct {
	Recvlogical float64 // pg_recvlogical into a file
	Discard     float64 // the best reader: it discards
	Raw         float64 // published without Postgres
	Relay       Relayed
}

// Relayed is what the relay did, and what it and the servers used for it, in
// microseconds of CPU an event.
type Relayed struct {
	Rate      float64 // events per second
	CPU       float64 // from its start to its end
	NATS      float64 // all servers
	Walsender float64
	Memory    float64 // the largest resident set, in MiB
}

// Latency is a pace and what its runs have shown.
type Latency struct {
	Pace Pace
	Runs []LatencyRun
}

// LatencyRun is from before an insert is sent to the consumer, and to the answer
// of its commit, in milliseconds.
type LatencyRun struct {
	Rate           float64 // inserts per second, with their arrival
	P50, P99, P999 float64
	Commit         float64 // p50
	CommitP99      float64
	Shortest       float64 // p99 at the same rate without a relay: see carry
}

// Idle is what the relay uses with nothing to do.
type Idle struct {
	CPU     float64 // percent of a core
	WakeUps float64 // a second: how often a thread of it has waited
}

func (r Round) ratio() float64 { return r.Relay.Rate / r.Recvlogical }
func (r Round) best() float64  { return r.Discard / r.Recvlogical }
func (r Round) raw() float64   { return r.Raw / r.Recvlogical }

func (t Throughput) over(figure func(Round) float64) measure.Spread {
	return measure.Over(t.Rounds, figure)
}

// show prints what there is, as tables.
func (r Report) show(out io.Writer) error {
	fmt.Fprintf(out, "Postgres %d, NATS %s, %s, %d CPUs, load averages at the start %s. Median (least-greatest) of all rounds;\n"+
		"base: %d a transaction, %d B, %s, %s, R%d.\n\n", r.Postgres, r.NATS, r.Go, r.CPUs, r.Load,
		base.PerTransaction, base.Payload, base.AfterPublish, base.Headers, base.Replicas)
	for _, sheet := range r.Sheets {
		if len(sheet.Names) == 0 {
			continue
		}
		if err := sheet.Write(out); err != nil {
			return err
		}
		_, _ = fmt.Fprintln(out)
	}
	table := tabwriter.NewWriter(out, 0, 0, 1, ' ', tabwriter.Debug)
	if len(r.Throughput) > 0 {
		r.showThroughput(table)
	}
	r.showCompared(table)
	if len(r.Latency) > 0 {
		r.showLatency(table)
	}
	r.showIdle(table)
	return table.Flush()
}

// column is a figure of each round, and with how many digits it is shown.
type column[T any] struct {
	name   string
	digits int
	figure func(T) float64
}

// header prints the names of the columns.
func header(table io.Writer, names ...string) {
	fmt.Fprintln(table, strings.Join(names, "\t"))
	fmt.Fprintln(table, strings.Repeat("---\t", len(names)-1)+"---")
}

func names[T any](columns []column[T]) (all []string) {
	for _, c := range columns {
		all = append(all, c.name)
	}
	return all
}

func figures[T any](columns []column[T], rounds []T) (all string) {
	for _, c := range columns {
		all += "\t" + measure.Over(rounds, c.figure).Show(c.digits)
	}
	return all
}

var throughputColumns = []column[Round]{
	{"relay, events/s", 0, func(r Round) float64 { return r.Relay.Rate }},
	{"ratio to pg_recvlogical", 2, Round.ratio},
	{"pg_recvlogical, events/s", 0, func(r Round) float64 { return r.Recvlogical }},
	{"best reader, ratio", 2, Round.best},
	{"without Postgres, ratio", 2, Round.raw},
	{"relay, CPU us an event", 1, func(r Round) float64 { return r.Relay.CPU }},
	{"NATS", 1, func(r Round) float64 { return r.Relay.NATS }},
	{"walsender", 1, func(r Round) float64 { return r.Relay.Walsender }},
	{"relay, MiB", 0, func(r Round) float64 { return r.Relay.Memory }},
}

func (r Report) showThroughput(table io.Writer) {
	header(table, slices.Concat([]string{"workload", "events"}, names(throughputColumns), []string{"rounds"})...)
	for _, t := range r.Throughput {
		if len(t.Rounds) > 0 {
			fmt.Fprintf(table, "%s\t%d%s\t%d\n", t.Workload.Name, t.Workload.Events, figures(throughputColumns, t.Rounds), len(t.Rounds))
		}
	}
}

// showCompared shows the relay's rate next to that of the workload that another one is
// like, round by round.
func (r Report) showCompared(table io.Writer) {
	var lines []string
	for _, t := range r.Throughput {
		i := slices.IndexFunc(r.Throughput, func(one Throughput) bool { return one.Workload.Name == t.Workload.Like })
		if i < 0 || len(t.Rounds) == 0 || len(r.Throughput[i].Rounds) < len(t.Rounds) {
			continue
		}
		var ratios measure.Spread
		for round, like := range r.Throughput[i].Rounds[:len(t.Rounds)] {
			ratios = append(ratios, t.Rounds[round].Relay.Rate/like.Relay.Rate)
		}
		lines = append(lines, fmt.Sprintf("%s\t%s\t%s\t%d", t.Workload.Name, t.Workload.Like, ratios.Show(2), len(ratios)))
	}
	if len(lines) > 0 {
		fmt.Fprintln(table)
		header(table, "relay", "next to", "ratio", "rounds")
		fmt.Fprintln(table, strings.Join(lines, "\n"))
	}
}

var latencyColumns = []column[LatencyRun]{
	{"inserts/s", 0, func(r LatencyRun) float64 { return r.Rate }},
	{"p50 ms", 2, func(r LatencyRun) float64 { return r.P50 }},
	{"p99 ms", 2, func(r LatencyRun) float64 { return r.P99 }},
	{"p99.9 ms", 2, func(r LatencyRun) float64 { return r.P999 }},
	{"commit p50 ms", 2, func(r LatencyRun) float64 { return r.Commit }},
	{"commit p99 ms", 2, func(r LatencyRun) float64 { return r.CommitP99 }},
	{"p99, ratio to the shortest way", 2, func(r LatencyRun) float64 { return r.P99 / r.Shortest }},
}

func (r Report) showLatency(table io.Writer) {
	fmt.Fprintln(table)
	header(table, append([]string{"latency, single inserts"}, names(latencyColumns)...)...)
	for _, l := range r.Latency {
		if len(l.Runs) > 0 {
			fmt.Fprintln(table, l.Pace.Name+figures(latencyColumns, l.Runs))
		}
	}
}

func (r Report) showIdle(table io.Writer) {
	if len(r.Idle) > 0 {
		fmt.Fprintf(table, "\nidle: %s%% of a core, %s wake-ups/s\n",
			measure.Over(r.Idle, func(i Idle) float64 { return i.CPU }).Show(3),
			measure.Over(r.Idle, func(i Idle) float64 { return i.WakeUps }).Show(1))
	}
}

func readReport(path string) (r Report, err error) {
	text, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	if err != nil {
		err = fmt.Errorf("read the report: %w", err)
	}
	return r, err
}

// save writes the report as JSON, if a file is named.
func (r Report) save(path string) error {
	if path == "" {
		return nil
	}
	text, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	return os.WriteFile(path, append(text, '\n'), 0o644)
}
