// Package version has the version of this source, and names the builds that are made from it.
package version

import "strings"

// Number is the version of this source. TestOneVersionEverywhere checks the files that repeat it.
const Number = "1.3.0"

// Tag is the git tag of the release, and the version that a build of that tag reports.
const Tag = "v" + Number

// WithChanges follows the hash of a commit if the checkout had uncommitted changes.
const WithChanges = " with changes"

// Development returns the version of a build that is not the release, such as v1.3.0-dev+0123abcd. The commit is a hash that may
// end in WithChanges, or empty if it is unknown.
func Development(commit string) string {
	hash, hasChanges := strings.CutSuffix(commit, WithChanges)
	name := Tag + "-dev"
	if hash != "" {
		name += "+" + hash[:min(len(hash), 8)]
	}
	if hasChanges {
		name += ".dirty"
	}
	return name
}
