// Package repo tests the repository itself: its docs, its packaging and its structure.
package repo

import (
	"fmt"
	"os"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// TestMain runs the tests in the repository's root, to which all their paths are relative.
func TestMain(m *testing.M) {
	if err := os.Chdir("../../.."); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	testenv.Main(m)
}
