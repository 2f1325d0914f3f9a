package config

import "github.com/agnivade/levenshtein"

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
		edits := levenshtein.ComputeDistance(typed, name)
		if edits == 2 && len(typed) == len(name) && len(name) > 3 { // probably two swapped letters, which are one mistake
			edits = 1
		}
		if edits < least {
			nearest = name
			least = edits
		}
	}
	return nearest
}
