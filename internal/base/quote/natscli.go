package quote

import (
	"fmt"
	"strings"
)

// StreamCommand returns a `nats stream` command for the stream of that name. flags must be quoted already.
func StreamCommand(verb, name, flags string) string {
	if strings.HasPrefix(name, "-") {
		return fmt.Sprintf("nats stream %s %s %s", verb, flags, Operand(name))
	}
	return strings.TrimSpace(fmt.Sprintf("nats stream %s %s %s", verb, Shell(name), flags))
}
