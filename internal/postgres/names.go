package postgres

import (
	"regexp"
	"strings"
)

var plain = regexp.MustCompile(`^[a-z_][a-z0-9_$]*$`)

// Name is a name for people, such as public.events: in double quotes only where it must
// be, key words aside.
func Name(parts ...string) string {
	shown := make([]string, len(parts))
	for i, part := range parts {
		if shown[i] = part; !plain.MatchString(part) {
			shown[i] = Quote(part)
		}
	}
	return strings.Join(shown, ".")
}
