package adoption

import (
	"strings"
)

// Flags is a set of the command's flags. With each one, the operator consents to one kind of harm.
type Flags uint8

// Each of these flags accepts one risk, which docs/rare-faults.md describes.
const (
	StreamLost Flags = 1 << iota
	StreamEnd
	SkipMissed
	StartOver
	IDsKept
)

// flagNames is in the order of the constants.
var flagNames = []string{"stream-lost", "stream-end", "skip-missed", "start-over", "ids-kept"}

func (f Flags) containsAll(other Flags) bool { return f&other == other }

// HasAny reports whether the two sets have a flag in common.
func (f Flags) HasAny(other Flags) bool { return f&other != 0 }

// Command returns the command line with these flags, in backquotes.
func (f Flags) Command() string {
	words := []string{"outbox-relay adopt"}
	for i, name := range flagNames {
		if f.HasAny(1 << i) {
			words = append(words, "--"+name)
		}
	}
	return "`" + strings.Join(words, " ") + "`"
}
