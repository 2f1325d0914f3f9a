package ops

import (
	"fmt"
	"io"

	"outbox-relay/internal/base/quote"
)

// printLine writes one line for a terminal, whatever characters its arguments contain.
func printLine(w io.Writer, format string, args ...any) {
	_, _ = fmt.Fprintln(w, quote.Line(fmt.Sprintf(format, args...)))
}
