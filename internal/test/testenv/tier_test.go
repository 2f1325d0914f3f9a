package testenv

import (
	"slices"
	"testing"
)

// pretendTier changes the tier of the whole process, so the test must not be parallel.
func pretendTier(t *testing.T, pretended tier) {
	NotShort(t)
	actual := runningTier
	runningTier = pretended
	t.Cleanup(func() { runningTier = actual })
}

func TestEachTierIncludesTheOneBefore(t *testing.T) {
	for running, want := range map[tier][]string{defaultTier: {"NotShort"}, ciTier: {"CI", "NotShort"}, fullTier: {"CI", "Full", "NotShort"}} {
		pretendTier(t, running)
		var passed []string
		for name, place := range map[string]func(testing.TB){"NotShort": NotShort, "CI": CI, "Full": Full} {
			t.Run(name, func(t *testing.T) {
				place(t)
				passed = append(passed, name)
			})
		}
		slices.Sort(passed)
		if !slices.Equal(passed, want) {
			t.Errorf("tier %d runs the tests that call %v, want %v", running, passed, want)
		}
	}
}

// runVariants runs subtests on two levels, and returns the names of those that weren't skipped.
func runVariants(t *testing.T) (passed []string) {
	for _, mode := range []string{"own", "own stream", "own stream again"} {
		t.Run(mode, func(t *testing.T) {
			for _, action := range []string{"mark", "keep"} {
				t.Run(action, func(t *testing.T) {
					NotShort(t)
					passed = append(passed, mode+"/"+action)
				})
			}
		})
	}
	return passed
}

func TestOneVariantRunsOnlyThatSubtestInTheTierCI(t *testing.T) {
	pretendTier(t, ciTier)
	OneVariant(t, "own stream/keep")
	if passed := runVariants(t); !slices.Equal(passed, []string{"own stream/keep"}) {
		t.Errorf("these subtests ran: %q", passed)
	}
}

func TestOneVariantRunsAllSubtestsInTheTierFull(t *testing.T) {
	pretendTier(t, fullTier)
	OneVariant(t, "own stream/keep")
	if passed := runVariants(t); len(passed) != 6 {
		t.Errorf("only these subtests ran: %q", passed)
	}
}
