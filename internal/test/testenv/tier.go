package testenv

import (
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
)

// tier is a set of tests. Each tier includes the one before it, and CONTRIBUTING.md has the rule that chooses one.
// A test is in the default tier unless it, or a helper that it uses, calls CI or Full.
type tier int

const (
	defaultTier tier = iota // go test
	ciTier                  // go test -tags ci
	fullTier                // go test -tags full
)

var runningTier = readTier()

// readTier reads the build tags at run time. With a file for each tag, each tier would compile all tests again.
func readTier() tier {
	var tags []string
	if build, isKnown := debug.ReadBuildInfo(); isKnown {
		for _, setting := range build.Settings {
			if setting.Key == "-tags" {
				tags = strings.Split(setting.Value, ",")
			}
		}
	}
	switch {
	case slices.Contains(tags, "full"):
		return fullTier
	case slices.Contains(tags, "ci"):
		return ciTier
	}
	return defaultTier
}

// NotShort skips the test under -short. That flag runs only the tests that need nothing but Go, and end at once.
// Every helper that starts a server or a program calls it.
func NotShort(tb testing.TB) {
	tb.Helper()
	if testing.Short() {
		tb.Skip("needs more than Go, or takes seconds: run without -short")
	}
	skipOtherVariant(tb)
}

// CI skips the test unless it is built with the tag ci or full.
func CI(tb testing.TB) {
	tb.Helper()
	markForRerunInCI(tb)
	if runningTier < ciTier {
		tb.Skip("belongs to the tier ci: run with -tags ci, after .ci/install")
	}
	NotShort(tb)
}

// Full skips the test unless it is built with the tag full.
func Full(tb testing.TB) {
	tb.Helper()
	skipBelowFullTier(tb)
	NotShort(tb)
}

func skipBelowFullTier(tb testing.TB) {
	tb.Helper()
	if runningTier < fullTier {
		tb.Skip("belongs to the tier full: run with -tags full, after .ci/install")
	}
}

// markForRerunInCI tells .ci/run that the test does more in the tier ci than in the default tier.
// Of the tests that have passed in the default tier, .ci/run repeats only these.
func markForRerunInCI(tb testing.TB) {
	writeAttribute(tb, "tier", "ci")
}

// Program returns the path of a program of the host, which .ci/install installs. So the test is at least in the tier ci.
// It fails if the program is missing.
func Program(tb testing.TB, name string) string {
	tb.Helper()
	CI(tb)
	path, err := exec.LookPath(name)
	if err != nil {
		tb.Fatalf("%v: run .ci/install, which installs it", err)
	}
	return path
}
