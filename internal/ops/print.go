package ops

import (
	"fmt"
	"io"

	"outbox-relay/internal/base/invocation"
	"outbox-relay/internal/base/quote"
)

// printLine writes one line for a terminal, whatever characters its arguments contain.
func printLine(w io.Writer, format string, args ...any) {
	_, _ = fmt.Fprintln(w, quote.Line(fmt.Sprintf(format, args...)))
}

// printAdvice is printLine for a line that names a command.
func printAdvice(w io.Writer, format string, args ...any) {
	printLine(w, "%s", invocation.AddEnvFiles(fmt.Sprintf(format, args...)))
}
