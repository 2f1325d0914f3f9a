//go:build ci || full

package testenv

import "testing"

// If Go stopped recording the tags in a test binary, all tests above the default tier would be skipped, and nothing else would fail.
func TestTagsChooseTheTier(t *testing.T) {
	if runningTier == defaultTier {
		t.Error("this binary has the tag ci or full, but runs the default tier")
	}
}
