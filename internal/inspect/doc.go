// Package inspect looks at a database for mistakes and for events that the relay won't publish, and watches a relay's
// progress there. It serves the commands and the checks of a start, on their connections.
//
// Its subpackages also read the stream: locate finds one event for `show`, and verify compares all rows with all messages.
package inspect
