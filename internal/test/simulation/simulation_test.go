package simulation

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// In every history each event is in the stream once, in order unless it was said that it isn't; nothing is
// confirmed too early, no row lies, and no relay is stuck or gives up. SIMULATE_SEED repeats a run, and SIMULATE says
// how many histories it has.
func TestHistories(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	seed, each := testenv.Number(t, "SIMULATE_SEED", uint64(1)), testenv.Number(t, "SIMULATE", uint64(20_000))/uint64(len(Mixes))
	t.Logf("SIMULATE_SEED=%d repeats this run", seed)
	var mu sync.Mutex // guards rare
	rare := map[string]int{}
	t.Run("mixes", func(t *testing.T) {
		for i, mix := range Mixes {
			t.Run(strings.ReplaceAll(mix.Name, " ", "_"), func(t *testing.T) {
				t.Parallel()
				seeds := rand.New(rand.NewPCG(seed, uint64(i)))
				verdicts, example := map[string]int{}, map[string]uint64{}
				events, faults := 0, 0
				for range each {
					n := seeds.Uint64()
					r := Run(mix, n, Options{})
					events, faults = events+r.Events, faults+r.Faults
					if r.Verdict != "" {
						kind, _, _ := strings.Cut(r.Verdict, ":")
						verdicts[kind]++
						example[kind] = n
					}
					mu.Lock()
					for what, n := range r.Rare {
						rare[what] += n
					}
					mu.Unlock()
				}
				t.Logf("%d histories of %d events and %.1f faults", each, events/int(each), float64(faults)/float64(each))
				for kind, n := range verdicts {
					t.Errorf("%d of %d went wrong, such as %s", n, each, Shrink(mix, example[kind]))
				}
			})
		}
	})
	for _, what := range slices.Sorted(maps.Keys(rare)) {
		t.Logf("%9d times: %s", rare[what], what)
	}
}

// A seed repeats its history, word for word.
func TestSeedRepeatsHistory(t *testing.T) {
	testenv.OneVersion(t)
	for seed := range uint64(200) {
		mix := Mixes[seed%uint64(len(Mixes))]
		first, second := Run(mix, seed, Options{Tell: true}), Run(mix, seed, Options{Tell: true})
		if !slices.Equal(first.Story, second.Story) {
			t.Fatalf("%s, seed %d has two stories:\n%s\n\n%s", mix.Name, seed, strings.Join(first.Story, "\n"), strings.Join(second.Story, "\n"))
		}
	}
}

// Histories that are too rare for a short run to draw.
func TestRareHistories(t *testing.T) {
	testenv.OneVersion(t)
	for seed, name := range map[uint64]string{
		2533370624889596757: "a stream that forgets",         // an event that it acknowledged before an earlier one
		7263816801218416802: "replicas",                      // a session begins with a leader that is behind
		5097989334469778655: "replicas",                      // and reads the stream before it has any answer
		3178867729410382437: "a shared stream with replicas", // the leader shows another publisher's message, and hides an event after it
	} {
		mix := Mixes[slices.IndexFunc(Mixes, func(m Mix) bool { return m.Name == name })]
		if Run(mix, seed, Options{}).Verdict != "" {
			t.Error(Shrink(mix, seed))
		}
	}
}
