package route

import "slices"

// Permissions are the patterns on which a NATS user may and may not publish. Without Allow, all that isn't denied is allowed.
//
// Source: pubAllowedFullCheck in nats-server's server/client.go.
type Permissions struct {
	Allow []string `json:"allow"`
	Deny  []string `json:"deny"`
}

// AllowsAll reports whether the user may publish on a subject, or on every subject of a pattern.
func (p Permissions) AllowsAll(pattern string) bool {
	return (len(p.Allow) == 0 || MatchesAny(p.Allow, pattern)) && !overlapsAny(p.Deny, pattern)
}

// DeniesAll reports whether one of the lists excludes a subject, or every subject of a pattern.
func (p Permissions) DeniesAll(pattern string) bool {
	return len(p.Allow) > 0 && !overlapsAny(p.Allow, pattern) || MatchesAny(p.Deny, pattern)
}

func overlapsAny(patterns []string, other string) bool {
	return slices.ContainsFunc(patterns, func(pattern string) bool { return Overlaps(pattern, other) })
}
