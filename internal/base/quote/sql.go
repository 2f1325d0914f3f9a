package quote

import (
	"fmt"
	"regexp"
	"strings"
)

// Literal returns a string constant for SQL. Like quote_literal, it puts an E in front if text has a backslash,
// so that standard_conforming_strings doesn't matter.
func Literal(text string) string {
	quoted := "'" + strings.ReplaceAll(text, "'", "''") + "'"
	if strings.Contains(quoted, `\`) {
		return "E" + strings.ReplaceAll(quoted, `\`, `\\`)
	}
	return quoted
}

// quotedToken matches a result of Literal, or a quoted identifier.
var quotedToken = regexp.MustCompile(`(\bE)?('[^']*')+|("[^"]*")+`)

// Statement prepares SQL for printing. It writes the control characters of constants and quoted identifiers as
// Unicode escapes, so that the pasted statement names the same objects.
// Source: https://www.postgresql.org/docs/18/sql-syntax-lexical.html
func Statement(sql string) string {
	return quotedToken.ReplaceAllStringFunc(sql, func(token string) string {
		switch {
		case !strings.ContainsFunc(token, isControl):
			return token
		case token[0] == '"':
			return "U&" + replaceControls(strings.ReplaceAll(token, `\`, `\\`), func(r rune) string { return fmt.Sprintf(`\%04x`, r) })
		}
		return "E" + replaceControls(strings.TrimPrefix(token, "E"), func(r rune) string { return fmt.Sprintf(`\u%04x`, r) })
	})
}
