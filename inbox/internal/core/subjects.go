package core

import (
	"slices"
	"strings"
)

// matchesAny reports whether one of the filters matches a message's subject.
func matchesAny(filters []string, subject string) bool {
	return slices.ContainsFunc(filters, func(filter string) bool { return matches(filter, subject) })
}

func matches(filter, subject string) bool {
	for {
		wanted, restOfFilter, hasMoreFilter := strings.Cut(filter, ".")
		token, restOfSubject, hasMoreSubject := strings.Cut(subject, ".")
		if wanted == ">" {
			return true
		}
		if wanted != "*" && wanted != token {
			return false
		}
		if !hasMoreFilter || !hasMoreSubject {
			return hasMoreFilter == hasMoreSubject
		}
		filter = restOfFilter
		subject = restOfSubject
	}
}
