package chaos

import (
	"math/rand/v2"
	"testing"
)

// drawn counts the faults of a run that is only drawn: by kind, and by the number of NATS servers.
func drawn(t *testing.T, faults int, random *rand.Rand) (r *run, servers map[string]map[int]int) {
	r = &run{settings: settings{faults: faults}, kinds: allFaults(), struck: map[string]int{}}
	servers = map[string]map[int]int{}
	for _, f := range r.kinds {
		servers[f.name] = map[int]int{}
	}
	plans, seasons := allPlans(random), r.seasons()
	for i := range seasons {
		s := &season{T: t, plan: plans[i], random: random}
		harass := func(times int, on part) {
			for range times {
				r.struck[s.quickFault(on).name]++
			}
		}
		if s.backlog > 0 {
			harass(6, relay|postgres|broker|links)
		}
		for until := r.faults() + (faults-r.faults())/(seasons-i); r.faults() < until; {
			for _, f := range r.choose(s) {
				r.struck[f.name]++
				servers[f.name][s.nodes]++
				if isOf(tableFaults, f) {
					harass(random.IntN(4), relay|postgres)
				}
			}
		}
	}
	return r, servers
}

// A run of 300 faults has each kind that is drawn often 15 times or more, with one NATS server and with
// three, whatever the seed.
func TestDrawnOften(t *testing.T) {
	for seed := range uint64(100) {
		r, servers := drawn(t, 300, rand.New(rand.NewPCG(seed, 0)))
		for _, f := range r.kinds {
			if f.weight >= often && (r.struck[f.name] < 15 || servers[f.name][1] == 0 || servers[f.name][3] == 0) {
				t.Errorf("seed %d: %s: %d times, by servers %v", seed, f.name, r.struck[f.name], servers[f.name])
			}
		}
	}
}
