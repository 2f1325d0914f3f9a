package config

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"outbox-relay/internal/base/quote"
	"outbox-relay/internal/event"
	"outbox-relay/sink"
	"outbox-relay/sink/message"
)

// subject is the template of a message's subject. Its first token is literal, so that the stream's wildcard
// does not claim the subjects of everybody. The exception is {column>} alone, whose stream has given subjects.
type subject []message.Token

// parseSubject reads a template such as events.{aggregate_type}.{event_type}. A column may be in it once:
// its value is also a header of that column's name.
func parseSubject(s string) (subject, error) {
	var tokens subject
	for i, part := range strings.Split(s, ".") {
		token, err := parseToken(part)
		if err != nil {
			return nil, fmt.Errorf("is %q, whose token %d %w", s, i+1, err)
		}
		if token.Column != "" && slices.ContainsFunc(tokens, func(t message.Token) bool { return t.Column == token.Column }) {
			return nil, fmt.Errorf("is %q, whose token %d repeats a column", s, i+1)
		}
		if i > 0 && tokens[i-1].Rest {
			return nil, fmt.Errorf("is %q: {%s>} is the rest of the subject, so nothing can follow", s, tokens[i-1].Column)
		}
		tokens = append(tokens, token)
	}
	if tokens[0].Literal == "" && !tokens[0].Rest {
		return nil, fmt.Errorf("is %q, whose first token is a column: begin with a literal one, such as events; or write {%s>} if the column has the whole subject", s, tokens[0].Column)
	}
	return tokens, nil
}

// ParseSubject returns the tokens of a template, and the pattern that matches all its subjects.
func ParseSubject(template string) (tokens []message.Token, pattern string, err error) {
	parsed, err := parseSubject(template)
	return parsed, parsed.wildcard(), err
}

// parseToken reads one token: a literal, {column} or {column>}. Errors are to be read after the token's number.
func parseToken(s string) (message.Token, error) {
	if s == "" {
		return message.Token{}, errors.New("is empty: remove the extra dot")
	}
	if inner, ok := strings.CutPrefix(s, "{"); ok {
		column, closed := strings.CutSuffix(inner, "}")
		column, rest := strings.CutSuffix(column, ">")
		if !closed || !isColumn(column) {
			return message.Token{}, errors.New("is not {column} with an ASCII name: give each column a token of its own")
		}
		if strings.EqualFold(column, "position") {
			return message.Token{}, errors.New("is {position}, whose header Outbox-Position is reserved: use another column")
		}
		return message.Token{Column: column, Rest: rest}, nil
	}
	if strings.ContainsAny(s, "*>") {
		return message.Token{}, errors.New("is a wildcard: events are published on plain subjects")
	}
	if strings.ContainsFunc(s, func(r rune) bool { return !isTokenRune(r) }) {
		return message.Token{}, errors.New("is neither {column} nor made only of A-Z a-z 0-9 _ -")
	}
	return message.Token{Literal: s}, nil
}

func isTokenRune(r rune) bool {
	return 'A' <= r && r <= 'Z' || 'a' <= r && r <= 'z' || '0' <= r && r <= '9' || r == '_' || r == '-'
}

// isColumn reports whether s can be a column's name and a part of a header's name (Outbox-<Column>): ASCII,
// no white space and no colon.
func isColumn(s string) bool {
	return s != "" && len(s) <= maxIdentifier && !strings.ContainsFunc(s, func(r rune) bool {
		return r <= ' ' || r > '~' || strings.ContainsRune("{}:", r)
	})
}

// String returns the template as it was given.
func (s subject) String() string {
	return s.join(func(t message.Token) string {
		if t.Rest {
			return "{" + t.Column + ">}"
		}
		return "{" + t.Column + "}"
	})
}

// isColumn reports whether one column has the whole subject.
func (s subject) isColumn() bool { return len(s) == 1 && s[0].Rest }

// streamSubjects returns the subjects that the stream must have, as in sink.StreamConfig.
func (e *environment) streamSubjects(f *faults, template subject) string {
	given := read(f, e.StreamSubjects, parseStreamSubjects)
	if template.isColumn() {
		return given
	}
	if given != "" && template != nil && given != template.wildcard() {
		f.add(e.StreamSubjects.name, "is only for a subject that is a column, such as %s='{topic>}': unset it, since the template gives %s", e.Subject.name, template.wildcard())
	}
	return template.wildcard()
}

// parseStreamSubjects reads a list of patterns such as orders.>, billing.*.
func parseStreamSubjects(s string) (string, error) {
	patterns := strings.Fields(strings.ReplaceAll(s, ",", " "))
	for _, pattern := range patterns {
		tokens := strings.Split(pattern, ".")
		switch {
		case slices.Contains(tokens, ""), slices.Contains(tokens[:len(tokens)-1], ">"),
			slices.ContainsFunc(tokens, func(token string) bool { return len(token) > 1 && strings.ContainsAny(token, "*>") }):
			return "", fmt.Errorf("has %q: write subjects such as orders.> or billing.*.paid, with commas between them", pattern)
		case strings.ContainsAny(pattern[:1], "*>$"), strings.HasPrefix(pattern, "_INBOX"):
			return "", fmt.Errorf("has %q, which matches subjects that NATS itself uses: begin with a name of your own, as in orders.>", pattern)
		}
	}
	return strings.Join(patterns, " "), nil
}

// wildcard returns the subject that a stream needs to take all messages: each column is a *, or > if it is the rest.
func (s subject) wildcard() string {
	return s.join(func(t message.Token) string {
		if t.Rest {
			return ">"
		}
		return "*"
	})
}

// join writes the tokens with dots between them, and each column as the function has it.
func (s subject) join(column func(message.Token) string) string {
	parts := make([]string, len(s))
	for i, t := range s {
		parts[i] = t.Literal
		if t.Column != "" {
			parts[i] = column(t)
		}
	}
	return strings.Join(parts, ".")
}

// ownStream returns variables that give a relay a stream and subjects that no other has. They have the name of
// the database or, if the relay uses that already, of the slot as well.
func ownStream(now sink.StreamConfig, template subject, database string) (stream, variables string) {
	stream, own := nameAfterDatabase(now, template, database)
	return stream, fmt.Sprintf("OUTBOX_STREAM=%s and OUTBOX_SUBJECT=%s", stream, quote.Shell(own.String()))
}

// NameAfterDatabase returns a stream and a subject's template for a relay that can't have the given ones. The template must be valid.
func NameAfterDatabase(taken sink.StreamConfig, template, database string) (stream, ownTemplate string) {
	parsed, _ := parseSubject(template)
	stream, own := nameAfterDatabase(taken, parsed, database)
	return stream, own.String()
}

func nameAfterDatabase(now sink.StreamConfig, template subject, database string) (stream string, own subject) {
	name := identifier(database)
	if name == "" || strings.EqualFold(name, now.Name) || name == template[0].Literal {
		name = identifier(database + "_" + now.Slot)
	}
	if !template.isColumn() {
		template = template[1:]
	}
	return strings.ToUpper(name), append(subject{{Literal: name}}, template...)
}

// identifier replaces each character that can't be in a literal token.
func identifier(name string) string {
	return strings.Map(func(r rune) rune {
		if isTokenRune(r) {
			return r
		}
		return '_'
	}, name)
}

// ofTable reports whether a name in the template stands for a part of the table's name.
func ofTable(name string, columns event.Columns) bool {
	return columns.Several() && (name == "schema" || name == "table")
}

// extra names the columns of the template that no event has by itself. The publication has to list them,
// too.
func (s subject) extra(columns event.Columns) []string {
	var extra []string
	for _, t := range s {
		if t.Column != "" && !ofTable(t.Column, columns) && columns.Find(&event.Event{}, t.Column) == nil {
			extra = append(extra, t.Column)
		}
	}
	return extra
}
