package header

import (
	"regexp"
	"strconv"
	"strings"
)

type property struct{ name, value string }

var (
	propertyLine   = regexp.MustCompile(`^([\w.-]+)=(.*)$`)
	propertyEscape = regexp.MustCompile(`\\(u[0-9A-Fa-f]{4}|.)`)
)

// parseProperties reads the lines that Java's Properties.store writes, which begin with a comment. Debezium's outbox has
// its trace in this form.
//
// Source: https://docs.oracle.com/en/java/javase/21/docs/api/java.base/java/util/Properties.html
func parseProperties(text []byte) (properties []property, ok bool) {
	if len(text) == 0 || text[0] != '#' || IsLegalValue(text) {
		return nil, false
	}
	for line := range strings.Lines(string(text)) {
		line = strings.TrimRight(line, "\r\n")
		if parts := propertyLine.FindStringSubmatch(line); parts != nil {
			properties = append(properties, property{parts[1], propertyEscape.ReplaceAllStringFunc(parts[2], unescape)})
		} else if !strings.HasPrefix(line, "#") {
			return nil, false
		}
	}
	return properties, true
}

func unescape(escape string) string {
	if text, err := strconv.Unquote(`"` + escape + `"`); err == nil {
		return text
	}
	return escape[1:]
}
