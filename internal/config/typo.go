package config

// This file finds what was meant by a misspelt name.

// NearestName returns the name that differs least from what was typed, if it is near enough for a typing error:
// at most four edits, and at most half of what was typed. Empty: there is none.
func NearestName(typed string, names []string) string {
	best, least := "", max(1, min(4, len(typed)/2))+1
	for _, name := range names {
		if d := editDistance(typed, name); d < least {
			best, least = name, d
		}
	}
	return best
}

// editDistance returns the least number of bytes to insert, delete or replace that makes a into b
// (Levenshtein). row has the distances of a's first bytes to each beginning of b.
func editDistance(a, b string) int {
	row := make([]int, len(b)+1)
	for j := range row {
		row[j] = j
	}
	for i := range len(a) {
		diagonal := row[0]
		row[0] = i + 1
		for j := range len(b) {
			cost := 1
			if a[i] == b[j] {
				cost = 0
			}
			diagonal, row[j+1] = row[j+1], min(row[j+1]+1, row[j]+1, diagonal+cost)
		}
	}
	return row[len(b)]
}
