package quote

import (
	"fmt"
	"regexp"
	"strings"
)

// plainWord matches words that no shell changes.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9._:/+-]+$`)

// Shell returns text as one word for a POSIX shell. The word is printable and has no backquote, so a message can
// enclose a command in backquotes. All of text is within one pair of single quotes, so it is not executed even if
// it is pasted from a log that has escaped double quotes and backslashes.
func Shell(text string) string {
	switch {
	case plainWord.MatchString(text):
		return text
	case !strings.ContainsAny(text, "'`") && Line(text) == text:
		return "'" + text + "'"
	}
	// dash has no $'…', so printf decodes the bytes. A command substitution drops newlines at its end, so
	// those come from IFS, which is space, tab and newline.
	body := strings.TrimRight(text, "\n")
	return `"$(printf '` + encodeForPrintf(body) + `')` + strings.Repeat("${IFS#??}", len(text)-len(body)) + `"`
}

// encodeForPrintf returns a format that prints text. printf would take a leading hyphen for an option.
func encodeForPrintf(text string) string {
	var format strings.Builder
	for i, c := range []byte(text) {
		if plainWord.Match([]byte{c}) && (i > 0 || c != '-') {
			format.WriteByte(c)
		} else {
			fmt.Fprintf(&format, `\%03o`, c)
		}
	}
	return format.String()
}

// Operand is Shell for the last argument of a command. It puts "--" before text that looks like a flag.
func Operand(text string) string {
	if strings.HasPrefix(text, "-") {
		return "-- " + Shell(text)
	}
	return Shell(text)
}
