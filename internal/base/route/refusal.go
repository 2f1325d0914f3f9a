package route

import "strings"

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
