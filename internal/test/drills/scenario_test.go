package drills

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
)

// factors has the values that the drills cross. The first value of each factor is its default.
var factors = [][]string{
	{"postgres-intact", "point-in-time", "before-failover", "disk-snapshot", "dump-same-cluster", "dump-other-cluster", "pg_upgrade",
		"restart", "restart-without-slot", "switchover"},
	{"nats-intact", "nats-empty", "nats-backup", "mirror", "lagging-mirror"},
	{"own", "any"},
	{"inserts", "rows"},
	{"mark", "keep", "delete"},
	// With recent-messages, the relay still knows the rows of the messages that NATS loses.
	{"old-messages", "recent-messages"},
	{"backfill", "no-backfill"},
	{"limits", "work-queue"},
	{"one-table", "several-tables", "unreadable-table"},
	{"ulid", "serial"},
	{"no-emit", "emit"},
	{"uninterrupted", "killed-adopt"},
	// In a planned drill, the application and the relay have stopped in order before Postgres is copied.
	{"sudden", "planned"},
	// With local-time, created_at is a timestamp without a zone, and some hours ahead of UTC or behind it.
	{"timestamptz", "local-time"},
}

type pair [2]string

// refusedPairs are the settings that the relay doesn't accept together.
var refusedPairs = []pair{{"rows", "keep"}, {"keep", "several-tables"}, {"keep", "unreadable-table"}}

// scenario has one value of each factor, in their order.
type scenario []string

func (s scenario) has(values ...string) bool {
	return slices.ContainsFunc(values, func(value string) bool { return slices.Contains(s, value) })
}

// String lists the values that aren't defaults.
func (s scenario) String() string {
	words := []string{s[0]}
	for i, value := range s {
		if i > 0 && value != factors[i][0] {
			words = append(words, value)
		}
	}
	return strings.Join(words, ",")
}

func parseScenario(t *testing.T, text string) (s scenario) {
	words := strings.Split(text, ",")
	for _, values := range factors {
		s = append(s, values[max(0, slices.IndexFunc(values, func(value string) bool { return slices.Contains(words, value) }))])
	}
	if i := slices.IndexFunc(words, func(word string) bool { return !s.has(word) }); i >= 0 {
		t.Fatalf("%s is unknown, or contradicts another value: choose from %v", words[i], factors)
	}
	return s
}

func (s scenario) listPairs() (pairs []pair) {
	for i, first := range s {
		for _, second := range s[i+1:] {
			pairs = append(pairs, pair{first, second})
		}
	}
	return pairs
}

func listAllPairs() map[pair]bool {
	all := map[pair]bool{}
	for i, values := range factors {
		for _, first := range values {
			for _, second := range slices.Concat(factors[i+1:]...) {
				all[pair{first, second}] = true
			}
		}
	}
	maps.DeleteFunc(all, func(p pair, _ bool) bool { return slices.Contains(refusedPairs, p) })
	return all
}

// coverPairs returns scenarios in which each pair of values occurs with each stream mode, since the modes recover in different ways.
func coverPairs(seed uint64) []scenario {
	random := rand.New(rand.NewPCG(seed, 0))
	return slices.Concat(coverPairsWithout(random, "any"), coverPairsWithout(random, "own"))
}

// coverPairsWithout covers the pairs that lack a value. Each scenario is the best of some random ones.
func coverPairsWithout(random *rand.Rand, excluded string) (chosen []scenario) {
	uncovered := listAllPairs()
	maps.DeleteFunc(uncovered, func(p pair, _ bool) bool { return p[0] == excluded || p[1] == excluded })
	for len(uncovered) > 0 {
		var best scenario
		var mostCovered []pair
		for range 200 {
			var s scenario
			for _, values := range factors {
				s = append(s, values[random.IntN(len(values))])
			}
			isRefused := slices.ContainsFunc(refusedPairs, func(p pair) bool { return s.has(p[0]) && s.has(p[1]) })
			covered := slices.DeleteFunc(s.listPairs(), func(p pair) bool { return !uncovered[p] })
			if len(covered) > len(mostCovered) && !isRefused && !s.has(excluded) {
				best = s
				mostCovered = covered
			}
		}
		for _, p := range mostCovered {
			delete(uncovered, p)
		}
		if best != nil {
			chosen = append(chosen, best)
		}
	}
	return chosen
}

func TestScenariosCoverEveryPair(t *testing.T) {
	scenarios := coverPairs(1)
	for p := range listAllPairs() {
		if !slices.ContainsFunc(scenarios, func(s scenario) bool { return s.has(p[0]) && s.has(p[1]) }) {
			t.Errorf("no scenario has %v", p)
		}
	}
	if fmt.Sprint(scenarios) != fmt.Sprint(coverPairs(1)) {
		t.Error("the seed doesn't repeat the scenarios")
	}
}
