package config

// This file has the constants in OUTBOX_HEADER_COLUMNS and OUTBOX_PAYLOAD_COLUMNS.

import (
	"encoding/json"
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"outbox-relay/internal/event"
	"outbox-relay/internal/event/header"
	"outbox-relay/sink/message"
)

// sqlString matches a string, also one whose closing quote is missing.
var sqlString = regexp.MustCompile(`'((?:[^']|'')*)('?)`)

// beginsWithConstant looks for a character with which no column's name can begin. So true, false and null are columns.
func beginsWithConstant(s string) bool { return strings.IndexAny(s, "'+-.0123456789") == 0 }

// cutConstant reads the string or number with which s begins.
func cutConstant(s string) (constant event.Constant, rest string, err error) {
	if s[0] != '\'' {
		return cutNumber(s)
	}
	match := sqlString.FindStringSubmatch(s)
	switch {
	case match[2] == "":
		return constant, "", errors.New("has no closing single quote: add it, and write '' for a quote in the text")
	case !utf8.ValidString(match[1]):
		return constant, "", errors.New("has a constant that isn't UTF-8: save the variable in that encoding")
	}
	return event.Constant{Value: []byte(strings.ReplaceAll(match[1], "''", "'"))}, s[len(match[0]):], nil
}

// cutNumber takes only the numbers that JSON has, since the payload gets them as they are written.
func cutNumber(s string) (constant event.Constant, rest string, err error) {
	end := strings.IndexAny(s+",", ":,")
	number := []byte(strings.TrimSpace(s[:end]))
	if !json.Valid(number) {
		return constant, "", errors.New("has an item that begins like a number: write a number like 2 or -0.5, " +
			"a text in single quotes, and a column in double quotes")
	}
	return event.Constant{Value: number, IsNumber: true}, s[end:], nil
}

// hideStrings returns a list for an error message. A constant can be a secret.
func hideStrings(list string) string {
	if strings.Count(list, "'")%2 != 0 { // so nothing shows which parts are strings
		start, _, _ := strings.Cut(list, "'")
		return start + "'…"
	}
	return sqlString.ReplaceAllString(list, "'…'")
}

// checkHeaderConstants refuses values for which every event would be parked.
func (e *environment) checkHeaderConstants(f *faults, config message.Config) {
	constants := config.Columns.HeaderConstants
	for _, constant := range constants {
		if constant.Name == header.Members {
			f.add(e.HeaderColumns.name, "has a constant named *, which is for a column's members: list each header as 'text':name")
		}
		if !isSettableHeader(constant.Name) {
			return // checkHeaderNames reports it
		}
	}
	config.Subject = nil
	config.Columns = event.Columns{HeaderConstants: constants}
	if _, err := message.Preview(config, &event.Event{ID: []byte("1"), Payload: []byte("{}")}); err != nil {
		f.add(e.HeaderColumns.name, "has a constant for which every event would be parked, so correct it: %s", err)
	}
}

// QuotingRemedy says how the single quotes of a constant reach the relay.
const QuotingRemedy = `put the whole list in double quotes, such as "'1.0':specversion,payload:data"`

// listInSingleQuotes matches a line of an env file whose list begins with a quoted item.
var listInSingleQuotes = regexp.MustCompile(`^\s*(?:export\s+)?(` + prefix + `_(?:PAYLOAD|HEADER)_COLUMNS)\s*=\s*'(?:[^']|'')*'\s*:`)

// losesQuotes reports whether the syntax of an env file has taken a constant's quotes, which makes '1.0' a number. parsed has the
// line's variable. A list that names only columns without its quotes is taken for that.
func losesQuotes(line string, parsed map[string]string) bool {
	match := listInSingleQuotes.FindStringSubmatch(line)
	if match == nil {
		return false
	}
	list, err := ParseColumnList(parsed[match[1]])
	return err != nil || len(list.Constants) > 0
}

// HasNumericSpecVersion reports whether the payload has a number where CloudEvents requires a string. Most likely, a shell has taken its quotes.
func HasNumericSpecVersion() bool {
	list, _ := ParseColumnList(os.Getenv(prefix + "_PAYLOAD_COLUMNS")) // Load reports a fault
	return slices.ContainsFunc(list.Constants, func(c event.Constant) bool { return c.IsNumber && c.Name == "specversion" })
}
