package compat

import (
	"flag"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

var record = flag.Bool("record", false, "write the lists in testdata instead of comparing with them")

// The running product offers every entry of every release's list.
func TestReleasedInterfaceStays(t *testing.T) {
	testenv.NotShort(t)
	testenv.OneVersion(t)
	offered := surveyBinary(t, testenv.RelayBinary(t))
	for _, release := range testenv.Releases {
		checkList(t, release, offered)
	}
}

// Each release really offered the entries of its list.
func TestListsMatchReleases(t *testing.T) {
	testenv.CI(t)
	testenv.OneVersion(t)
	for _, release := range testenv.ReleasesToBuild() {
		t.Run(release.Commit, func(t *testing.T) {
			offered := surveyBinary(t, testenv.ReleaseBinary(t, release.Commit))
			if *record {
				list := strings.Join(slices.Sorted(maps.Keys(offered)), "\n") + "\n"
				requireNoError(t, os.WriteFile(listPath(release), []byte(list), 0o644))
			}
			checkList(t, release, offered)
		})
	}
}

func listPath(release testenv.Release) string {
	return filepath.Join("testdata", release.Commit+".txt")
}

// checkList reports each entry of the release's list that is not offered.
func checkList(t *testing.T, release testenv.Release, offered map[string]bool) {
	t.Helper()
	list, err := os.ReadFile(listPath(release))
	requireNoError(t, err)
	for line := range strings.Lines(string(list)) {
		if entry := strings.TrimSpace(line); !offered[entry] {
			t.Errorf("released in %s, and missing: %s", release.Commit, entry)
		}
	}
}
