package locate

import (
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/sink/message"
)

// HideContent removes payloads, headers and aggregate ids, also from subjects and reasons.
func (r *Result) HideContent(config message.Config) {
	for _, e := range r.Events {
		if m := e.Message; m != nil {
			m.Subject = HideSubject(config, m.Subject, strings.Join(m.Headers["ce-subject"], ""))
			m.Headers = nil
			m.Payload = ""
		}
		if e.Row != nil {
			e.Row.Headers = ""
			e.Row.Payload = ""
			e.Row.AggregateID = ""
			e.Row.Reason = quote.HideValues(e.Row.Reason)
		}
	}
}

// HideSubject puts a wildcard in place of each value in a subject, except the event's types and its table. Of a subject that is a
// column, or that an earlier template has made, it keeps the first token, which the stream's subjects have, too. aggregateID may be empty.
func HideSubject(config message.Config, subject, aggregateID string) string {
	tokens := strings.Split(subject, ".")
	template := config.Subject
	unknown := tokens[0] + ".>"
	if len(template) == 0 || template[0].Column != "" || len(tokens) < len(template) || len(tokens) > len(template) && !template[len(template)-1].Rest {
		return unknown
	}
	for i, t := range template {
		isPublic := t.Column == "" || isPublicColumn(config.Columns, t.Column) && tokens[i] != aggregateID
		switch {
		case t.Column == "" && t.Literal != tokens[i]:
			return unknown
		case !isPublic && t.Rest:
			tokens = append(tokens[:i], ">")
		case !isPublic:
			tokens[i] = "*"
		}
	}
	return strings.Join(tokens, ".")
}

func isPublicColumn(columns event.Columns, name string) bool {
	var e event.Event
	value := columns.Find(&e, name)
	return value == &e.AggregateType || value == &e.EventType || columns.Several() && (name == "schema" || name == "table")
}
