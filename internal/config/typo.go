package config

// This file finds what was meant by a misspelt name.

// NearestName returns the name that differs least from what was typed, if it is near enough for a typing error:
// at most four edits, and at most half of what was typed. Empty: there is none.
func NearestName(typed string, names []string) string {
	return findWithin(typed, names, max(1, min(4, len(typed)/2)))
}

// findWithin returns the name that differs least from the typed one, or an empty string if all need more than maxEdits edits.
func findWithin(typed string, names []string, maxEdits int) (nearest string) {
	least := maxEdits + 1
	for _, name := range names {
		if edits := countEdits(typed, name); edits < least {
			nearest = name
			least = edits
		}
	}
	return nearest
}

// countEdits returns the least number of edits that make a into b. An edit inserts, deletes or replaces a byte, or swaps two neighbours.
func countEdits(a, b string) int {
	// edits[i][j] is the result for the first i bytes of a and the first j bytes of b.
	edits := make([][]int, len(a)+1)
	for i := range edits {
		edits[i] = make([]int, len(b)+1)
		for j := range edits[i] {
			switch {
			case i == 0 || j == 0:
				edits[i][j] = i + j
			case a[i-1] == b[j-1]:
				edits[i][j] = edits[i-1][j-1]
			case i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1]:
				edits[i][j] = 1 + min(edits[i-1][j], edits[i][j-1], edits[i-2][j-2])
			default:
				edits[i][j] = 1 + min(edits[i-1][j], edits[i][j-1], edits[i-1][j-1])
			}
		}
	}
	return edits[len(a)][len(b)]
}
