package testenv

import (
	"os"
	"path"
	"sync"
	"testing"
)

// This file decides which tests are repeated on other versions, and which get the race detector.

// oneVersionTests has the names of the tests that have called OneVersion.
var oneVersionTests sync.Map

// OneVersion skips the test on additional versions of Postgres.
// It also makes its relays ignore RELAY_RACE, so that it can measure their memory and give them much work.
func OneVersion(tb testing.TB) {
	tb.Helper()
	oneVersionTests.Store(tb.Name(), true)
	if os.Getenv("POSTGRES_ADDITIONAL") == "1" {
		tb.Skip("one version of Postgres is enough")
	}
}

// raceTests has the names of the tests that have called DetectRaces.
var raceTests sync.Map

// DetectRaces gives the test's relays the race detector in the tiers ci and full.
func DetectRaces(tb testing.TB) {
	markForRerunInCI(tb)
	raceTests.Store(tb.Name(), true)
}

// hasRaceDetector reports whether the relays of a test are built with the race detector. RELAY_RACE=1 asks for that in every test.
func hasRaceDetector(tb testing.TB) bool {
	if runningTier >= ciTier && isListed(tb, &raceTests) {
		return true
	}
	return os.Getenv("RELAY_RACE") == "1" && !isListed(tb, &oneVersionTests)
}

// repeatsOnOldVersions reports whether tests also run with the oldest nats-server and with every earlier release.
func repeatsOnOldVersions() bool { return os.Getenv("OLD_VERSIONS") == "1" }

// NATSVersions returns the arguments of NATSBinary with which a test is to be repeated.
func NATSVersions() []string {
	if repeatsOnOldVersions() {
		return []string{OldestNATS, ""}
	}
	return []string{""}
}

// ReleasesToBuild returns the releases with which a test is to be repeated: the last one, or with OLD_VERSIONS=1 all.
func ReleasesToBuild() []Release {
	if repeatsOnOldVersions() {
		return Releases
	}
	return Releases[len(Releases)-1:]
}

// isListed reports whether the name of the test, or of one of its parents, is among the keys of names.
func isListed(tb testing.TB, names *sync.Map) bool {
	for name := tb.Name(); name != "."; name = path.Dir(name) {
		if _, found := names.Load(name); found {
			return true
		}
	}
	return false
}
