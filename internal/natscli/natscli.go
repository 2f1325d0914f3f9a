// Package natscli writes the commands of the nats program that the relay suggests.
package natscli

import (
	"fmt"
	"strings"

	"outbox-relay/internal/quote"
)

// StreamCommand returns a `nats stream` command for the stream of that name. flags must be quoted already.
func StreamCommand(verb, name, flags string) string {
	if strings.HasPrefix(name, "-") {
		return fmt.Sprintf("nats stream %s %s %s", verb, flags, quote.Operand(name))
	}
	return fmt.Sprintf("nats stream %s %s %s", verb, quote.Shell(name), flags)
}
