package quote

import (
	"regexp"
	"strconv"
)

// A reason gives a row's values only in the forms of this file, so that HideValues finds them, also after the reason was stored or cut.

// Subject names a subject that a row's values have made.
func Subject(subject string) string { return "subject " + strconv.Quote(Cut(subject)) }

// PostgresSays introduces a text of Postgres that can have a row's values. It must come last in its reason.
const PostgresSays = "Postgres says: "

// valueForms match a value between two groups. Besides the forms above, they have those of NATS and Postgres.
var valueForms = []*regexp.Regexp{
	regexp.MustCompile(`((?:subject|header Nats-TTL is) ")(?:[^"\\]|\\.)*("?)`),
	regexp.MustCompile(`(Publish to ")[^$](?:[^"\\]|\\.)*("?)`),
	regexp.MustCompile(`(?s)(` + PostgresSays + `).*()`),
	regexp.MustCompile(`(?s)(ERROR: ).*( \(SQLSTATE (?:22|P0))`),
	regexp.MustCompile(`(?s)(\)=\().*?(\) is (?:still referenced|not present)|$)`),
}

// HideValues removes a row's values from a reason. Ids and types stay.
func HideValues(reason string) string {
	for _, form := range valueForms {
		reason = form.ReplaceAllString(reason, "${1}…${2}")
	}
	return reason
}
