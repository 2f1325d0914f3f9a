package testenv

import (
	"flag"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
)

// variant is the subtest that stands for its test below the tier full.
type variant struct {
	// name is the full name of the subtest.
	name   string
	hasRun atomic.Bool
}

// chosenVariants maps the name of a top-level test to its *variant.
var chosenVariants sync.Map

// OneVariant moves all subtests of a top-level test to the tier full, except the named one. The name can have several levels,
// as in "rows/keep". Each other subtest is skipped when it first asks this package for a server or a program.
// The test fails if the named subtest never asks for one.
func OneVariant(t *testing.T, subtest string) {
	t.Helper()
	chosen := &variant{name: t.Name() + "/" + strings.ReplaceAll(subtest, " ", "_")}
	chosenVariants.Store(t.Name(), chosen)
	t.Cleanup(func() {
		t.Helper()
		selectsSubtests := strings.Contains(flag.Lookup("test.run").Value.String(), "/")
		if !chosen.hasRun.Load() && !t.Skipped() && !t.Failed() && !selectsSubtests {
			t.Errorf("there is no subtest %q, or it starts no server or program: go test -v lists the names for OneVariant", subtest)
		}
	})
}

// skipOtherVariant skips a subtest that OneVariant has moved to the tier full.
func skipOtherVariant(tb testing.TB) {
	tb.Helper()
	topLevel, _, _ := strings.Cut(tb.Name(), "/")
	entry, hasVariants := chosenVariants.Load(topLevel)
	if !hasVariants {
		return
	}
	chosen := entry.(*variant)
	switch {
	case isWithin(tb.Name(), chosen.name):
		chosen.hasRun.Store(true)
	case !isWithin(chosen.name, tb.Name()):
		skipBelowFullTier(tb)
	}
}

// isWithin reports whether a test is the outer test, or one of its subtests.
func isWithin(test, outer string) bool {
	return strings.HasPrefix(test+"/", outer+"/")
}
