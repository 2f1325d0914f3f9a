// Package quote keeps outside text from being interpreted where the relay prints it: by a terminal
// (terminal.go), by a shell (shell.go) or by Postgres (sql.go). cut.go bounds its length, and private.go hides values. It is pure.
package quote

import (
	"fmt"
	"strconv"
	"strings"
	"unicode"
)

// isControl reports whether the character can steer a terminal, break a line or reorder its text.
func isControl(r rune) bool {
	return unicode.In(r, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control)
}

// replaceControls replaces each control character with its escape, and each invalid byte with U+FFFD.
func replaceControls(text string, escape func(rune) string) string {
	var b strings.Builder
	for _, r := range text {
		if isControl(r) {
			b.WriteString(escape(r))
		} else {
			b.WriteRune(r)
		}
	}
	return b.String()
}

// Line returns text as one line for a terminal, with control characters as escapes such as \n and \x1b.
func Line(text string) string {
	return replaceControls(text, func(r rune) string { return strings.Trim(strconv.QuoteRune(r), "'") })
}

// Message is Line for an error that may have several lines. It indents all but the first, so that none looks
// like a message of its own.
func Message(text string) string {
	var lines []string
	for line := range strings.SplitSeq(text, "\n") {
		lines = append(lines, Line(strings.TrimLeft(line, " \t")))
	}
	return strings.Join(lines, "\n  ")
}

// JSON escapes the control characters that JSON encoders leave in strings. The document's value stays the same.
func JSON(document string) string {
	return replaceControls(document, func(r rune) string {
		if r < ' ' { // white space between tokens
			return string(r)
		}
		return fmt.Sprintf(`\u%04x`, r)
	})
}
