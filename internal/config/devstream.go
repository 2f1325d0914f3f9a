package config

import (
	"slices"
	"strings"

	"outbox-relay/internal/base/devname"
	"outbox-relay/sink"
	"outbox-relay/sink/message"
)

// WithDevStream returns the configuration with the database's name as the stream, and as the first token of the subjects.
func WithDevStream(c sink.Config, database string) sink.Config {
	template := c.Message.Subject
	token := devname.Token(database, template[0].Literal)
	rest := ">" // a column has the whole subject
	if template[0].Column == "" {
		_, rest, _ = strings.Cut(c.Stream.Subjects, ".")
		template = template[1:]
	}
	c.Message.Subject = slices.Concat([]message.Token{{Literal: token}}, template)
	c.Stream.Name = strings.ToUpper(token)
	c.Stream.Subjects = strings.TrimSuffix(token+"."+rest, ".")
	return c
}
