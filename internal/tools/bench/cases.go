package main

import (
	"cmp"
	"regexp"
	"runtime"
	"time"

	"outbox-relay/internal/test/testenv/machine"
	"outbox-relay/internal/tools/bench/measure"
)

// Workload is a backlog, rows that are in WAL before the clock starts, and how
// the relay is set up to publish it.
type Workload struct {
	Name           string
	Events         int
	PerTransaction int
	Payload        int    // bytes, about
	AfterPublish   string // OUTBOX_AFTER_PUBLISH
	Headers        string // OUTBOX_HEADERS
	MessageID      string // OUTBOX_MESSAGE_ID
	Replicas       int    // of the stream; as many NATS servers run
	Once           bool   // so large that only the last round has it
	History        int    // published rows that the table has, vacuumed and analyzed; 0: a fresh table
	OwnID          string // type of the id in an application's table, which is used as it is; empty: the built-in table
	Emitted        bool   // the events have no rows
	Remote         bool   // the relay runs on another host, and so neither Postgres nor NATS is reached over loopback
	Like           string // the workload that it is compared with, from which it differs by one factor; empty: none
}

// base is what every other workload differs from by one factor.
var base = Workload{Name: "base", Events: 100_000, PerTransaction: 100, Payload: 200, AfterPublish: "keep", Headers: "cloudevents", MessageID: "Nats-Msg-Id", Replicas: 1}

// A table that has been in use has so many published rows. What costs more with them
// shows next to the same workload on a fresh one.
const (
	history      = 1_000_000
	seasonedName = ", seasoned"
)

func workloads() []Workload {
	all := []Workload{base}
	vary := func(name string, factor func(*Workload)) {
		w := base
		w.Name = name
		factor(&w)
		all = append(all, w)
	}
	seasoned := func(fresh Workload) {
		w := fresh
		w.Name, w.History, w.Like = fresh.Name+seasonedName, history, fresh.Name
		all = append(all, w)
	}
	seasoned(base)
	vary("without a table", func(w *Workload) { w.Emitted, w.Like = true, base.Name })
	vary("over a network", func(w *Workload) { w.Remote, w.Like = true, base.Name })
	vary("1 a transaction", func(w *Workload) { w.PerTransaction = 1 })
	vary("1 KiB", func(w *Workload) { w.Payload, w.Events = 1<<10, 50_000 })
	vary("16 KiB", func(w *Workload) { w.Payload, w.Events = 16<<10, 10_000 })
	vary("256 KiB", func(w *Workload) { w.Payload, w.Events = 256<<10, 500 })
	vary("mark", func(w *Workload) { w.AfterPublish, w.Like = "mark", base.Name })
	seasoned(all[len(all)-1])
	builtIn := all[len(all)-1]
	for _, idType := range []string{"bigint", "uuid"} {
		own := builtIn
		own.Name, own.OwnID, own.Like = builtIn.Name+", own table with "+idType, idType, builtIn.Name
		all = append(all, own)
	}
	vary("delete", func(w *Workload) { w.AfterPublish = "delete" })
	vary("minimal headers", func(w *Workload) { w.Headers = "minimal" })
	slim := all[len(all)-1]
	slim.Name, slim.MessageID, slim.Like = slim.Name+", Outbox-Id", "Outbox-Id", slim.Name
	emitted := slim
	emitted.Name, emitted.Emitted, emitted.Like = "without a table, "+slim.Name, true, slim.Name
	all = append(all, slim, emitted)
	vary("3 replicas", func(w *Workload) { w.Replicas = 3 })
	vary("one transaction", func(w *Workload) { w.Events, w.PerTransaction, w.Once = 1_000_000, 1_000_000, true })
	return all
}

// smaller is the workload for a quick look. Its figures have more of the start in
// them.
func (w Workload) smaller() Workload {
	w.Events /= 5
	w.History /= 5
	if w.PerTransaction > w.Events {
		w.Events /= 4
		w.PerTransaction = w.Events
	}
	return w
}

// Pace is a rate of single inserts at which latency is measured.
type Pace struct {
	Name         string
	Rate         int // inserts per second; 0: 80% of what can be inserted and relayed at once
	AfterPublish string
}

var paces = []Pace{
	{"100/s", 100, "keep"},
	{"1,000/s", 1000, "keep"},
	{"3,000/s", 3000, "keep"},
	{"80% of the most", 0, "keep"},
	{"1,000/s, mark", 1000, "mark"},
}

// plan is what is measured in one run.
type plan struct {
	workloads []Workload
	paces     []Pace
	// roundTrip is what the proxies add in the comparisons at a distance.
	roundTrip time.Duration
	// otherBuilds has the paths of relays to compare with this one.
	otherBuilds []string
	comparisons []comparison
	backlog     int // events of a comparison
	rounds      int
	pace        time.Duration // how long each rate of inserts is held
	idle        time.Duration // how long the idle relay is watched
}

// newPlan returns the plan of what has names that match. With a network, it also has the relay on another host.
func newPlan(quick bool, rounds int, only *regexp.Regexp, network bool) plan {
	p := plan{rounds: cmp.Or(rounds, 3), backlog: 100_000, pace: 6 * time.Second, idle: 10 * time.Second}
	if quick {
		p = plan{rounds: cmp.Or(rounds, 1), backlog: 20_000, pace: 4 * time.Second, idle: 5 * time.Second}
	}
	for _, w := range workloads() {
		if quick {
			w = w.smaller()
		}
		if only.MatchString(w.Name) && (network || !w.Remote) {
			p.workloads = append(p.workloads, w)
		}
	}
	for _, pace := range paces {
		if only.MatchString("latency at " + pace.Name) {
			p.paces = append(p.paces, pace)
		}
	}
	for _, c := range comparisons {
		if only.MatchString(c.name) {
			p.comparisons = append(p.comparisons, c)
		}
	}
	if !only.MatchString("idle") {
		p.idle = 0
	}
	return p
}

func (w Workload) backlog() measure.Backlog {
	return measure.Backlog{Events: w.Events, PerTransaction: w.PerTransaction, Payload: w.Payload, Emitted: w.Emitted}
}

func (w Workload) rate(took time.Duration) float64 { return float64(w.Events) / took.Seconds() }

// report is the plan's, without figures yet.
func (p plan) report() Report {
	r := Report{NATS: natsVersion, Go: runtime.Version(), CPUs: runtime.NumCPU(), Load: machine.Load()}
	for _, w := range p.workloads {
		r.Throughput = append(r.Throughput, Throughput{Workload: w})
	}
	for _, pace := range p.paces {
		r.Latency = append(r.Latency, Latency{Pace: pace})
	}
	return r
}
