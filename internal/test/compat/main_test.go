// Package compat checks that everything a release offered is still offered. The upgrades of stored data
// are tested in package e2e.
//
// The folder testdata has one list per release, recorded from that release's binary. If a test misses an
// entry, fix the product, not the list. After you add a release to testenv.Releases, record its list:
//
//	go test -tags full ./internal/test/compat -run TestListsMatchReleases/COMMIT -record
package compat

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

func requireNoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
