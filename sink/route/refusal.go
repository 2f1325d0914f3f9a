package route

import (
	"fmt"
	"strings"
)

// Codes with which a stream refuses a message.
// Source: nats-server, server/errors.json.
const (
	codeMessageTooLarge = 10054
	codeStoreFailed     = 10077 // for a reason that the text names
	codeHeadersTooLarge = 10097
	codeInvalidTTL      = 10165
)

// IsFinalRefusal reports whether an error of JetStream says that the stream can't store the message.
//
// A file takes no message of 32 MiB, whatever max_payload is. Versions before 2.11 misspell that.
func IsFinalRefusal(code int, text string) bool {
	return code == codeMessageTooLarge || code == codeHeadersTooLarge || code == codeInvalidTTL ||
		code == codeStoreFailed && (strings.HasSuffix(text, "message too large") || strings.HasSuffix(text, "message to large"))
}

// FatalCuts is how often an event must have cut the connection to its stream before it counts as one that can't be stored.
const FatalCuts = 3

// DescribeCuts returns the reason for parking such an event.
func DescribeCuts(cuts, bytes int) string {
	return fmt.Sprintf("the connection to the stream was cut each of the %d times that the event was sent alone, with %d bytes: "+
		"a server on the route, such as the hub of a leaf node, may accept less (max_payload)", cuts, bytes)
}
