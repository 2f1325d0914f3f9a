package route

import (
	"slices"
	"strings"
)

// Merge returns patterns that match all that the given ones match, and don't overlap. NATS refuses a stream whose subjects overlap.
func Merge(patterns []string) (merged []string) {
	for _, pattern := range patterns {
		for {
			i := slices.IndexFunc(merged, func(other string) bool { return Overlaps(other, pattern) })
			if i < 0 {
				break
			}
			pattern = coverBoth(merged[i], pattern)
			merged = slices.Delete(merged, i, i+1)
		}
		merged = append(merged, pattern)
	}
	return merged
}

// coverBoth returns the narrowest pattern that covers two overlapping ones.
func coverBoth(a, b string) string {
	tokens := strings.Split(a, ".")
	for i, other := range strings.Split(b, ".") {
		if tokens[i] == ">" || other == ">" {
			return strings.Join(append(tokens[:i], ">"), ".")
		}
		if tokens[i] != other {
			tokens[i] = "*"
		}
	}
	return strings.Join(tokens, ".")
}
