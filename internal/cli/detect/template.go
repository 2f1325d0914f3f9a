package detect

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"outbox-relay/internal/config"
	"outbox-relay/internal/event"
	sinkmessage "outbox-relay/sink/message"
	"outbox-relay/sink/route"
)

// This file derives the subject's template from the pairs, or from the streams' subjects and the consumers' filters.

// routingColumns returns the columns of which subjects are usually made, the most likely first.
func (s *survey) routingColumns() []*column {
	topics := filter(s.table.Columns, func(c *column) bool { return topicNames.has(c.Name) && c.is(kindText, kindEnum) })
	return filter(append(topics, s.columnOf(eventTypeVariable), s.columnOf(aggregateTypeVariable)), func(c *column) bool { return c != nil })
}

// findTokenColumn returns the column that a template means by a usual name or by its own; nil if there is none.
func (s *survey) findTokenColumn(name string) *column {
	return cmp.Or(s.columnOf("OUTBOX_COLUMN_"+strings.ToUpper(name)), s.table.findColumn(name))
}

// listTemplateColumns returns the columns that a template names.
func (s *survey) listTemplateColumns(template string) (columns []*column) {
	for _, token := range templateToken.FindAllStringSubmatch(template, -1) {
		if c := s.findTokenColumn(token[1]); c != nil && !slices.Contains(columns, c) {
			columns = append(columns, c)
		}
	}
	return columns
}

// renderSubjects returns the different subjects that the relay gives to the rows. An invalid template gives none.
func (s *survey) renderSubjects(template string, rows ...row) (subjects []string) {
	tokens, _, _ := config.ParseSubject(template)
	config := sinkmessage.Config{Subject: slices.Clone(tokens)}
	for i, token := range tokens {
		config.Columns.Extra = append(config.Columns.Extra, strconv.Itoa(i))
		if token.Column != "" {
			config.Subject[i].Column = strconv.Itoa(i)
		}
	}
	ofTable := map[string]string{"schema": s.table.Schema, "table": s.table.Name}
	for _, r := range rows {
		var e event.Event
		for _, token := range tokens {
			e.Extra = append(e.Extra, []byte(cmp.Or(r[s.findTokenColumn(token.Column)], ofTable[token.Column])))
		}
		if subject := sinkmessage.Subject(config, &e); subject != "" {
			subjects = append(subjects, subject)
		}
	}
	return distinct(subjects)
}

// learnTemplate returns a template that gives every pair its subject; empty if there is none.
func (s *survey) learnTemplate() string {
	for _, template := range append([]string{s.alignTokens()}, s.listUsualTemplates()...) { // a stream can transform its subjects
		explains := s.explainsAll(func(m *message) bool {
			subjects := s.renderSubjects(template, m.row)
			return len(subjects) == 1 && m.hasSubject(subjects[0])
		})
		if explains && s.checkLiterals(template) {
			return template
		}
	}
	return ""
}

// alignTokens replaces each token of the first pair's subject by a column that has it in every pair.
func (s *survey) alignTokens() string {
	tokens := strings.Split(s.pairs[0].Subject, ".")
	columns := filter(slices.Concat(s.routingColumns(), s.sendableColumns()), func(c *column) bool {
		return templateColumn.MatchString(c.Name) && s.findTokenColumn(c.Name) == c
	})
	findColumns := func(first, most int) []*column {
		return prefer(filter(columns, func(c *column) bool {
			return s.explainsAll(func(m *message) bool {
				parts := strings.SplitN(m.Subject, ".", most)
				return first < len(parts) && parts[first] == m.row[c]
			})
		}), func(c *column) bool { return !slices.Contains(listValues(s.rows, c), "") })
	}
	for i := range tokens {
		if found := findColumns(i, i+1); len(found) > 0 {
			return strings.Join(append(tokens[:i], "{"+found[0].Name+">}"), ".")
		}
		if found := findColumns(i, -1); len(found) > 0 && i > 0 {
			tokens[i] = "{" + found[0].Name + "}"
			columns = filter(columns, func(c *column) bool { return c != found[0] })
		}
	}
	return strings.Join(tokens, ".")
}

var (
	lastWord    = regexp.MustCompile(`([A-Z]?[a-z]+|[A-Z]+)(?:Event|[._-]?[vV]\d+)*$`)
	columnToken = regexp.MustCompile(`\{.*?\}`)
)

// checkLiterals warns of literal tokens that the poller may compute from a column, which few pairs don't show. It returns false
// if that is likely, as for OrderPlaced and orders.placed, and rows have other values: those would get a wrong subject.
func (s *survey) checkLiterals(template string) bool {
	used := s.listTemplateColumns(template)
	literals := simplifyName(columnToken.ReplaceAllString(template, ""))
	hasType := slices.ContainsFunc(s.routingColumns(), func(c *column) bool { return slices.Contains(used, c) && s.roles[c] != aggregateTypeVariable })
	id := s.pairs[0].Header.Get("Nats-Msg-Id") // one pair with a foreign id and a constant subject has only its payload in common with the row
	isStray := len(s.pairs) == 1 && len(used) == 0 && id != "" && !strings.Contains(id, s.pairs[0].row[s.columnOf(idVariable)])
	var doubtful []*column
	for _, c := range s.routingColumns() {
		paired := listValues(rowsOf(s.pairs), c)
		word := lastWord.FindStringSubmatch(paired[0])
		isSimilar := word != nil && strings.Contains(literals, strings.ToLower(word[1]))
		switch {
		case slices.Contains(used, c), len(paired) > 1, literals == "":
		case (isSimilar || isStray) && len(listValues(s.rows, c)) > 1:
			return false
		case isSimilar, !hasType:
			doubtful = append(doubtful, c)
		}
	}
	if len(doubtful) > 0 {
		s.warn("the poller's messages on %s in stream %s show only one value of %s. If it sends other values elsewhere, %s is wrong for them: check its code",
			s.pairs[0].Subject, s.pairs[0].stream.Config.Name, listColumns(doubtful), template)
	}
	return true
}

// listUsualTemplates combines the routing columns with each literal beginning of the streams' subjects and the consumers' filters.
func (s *survey) listUsualTemplates() (templates []string) {
	prefixes := []string{""}
	for _, st := range s.streams {
		for _, pattern := range slices.Concat(st.Config.Subjects, st.filters) {
			for i, character := range pattern {
				if character == '.' && route.IsLiteral(pattern[:i]) {
					prefixes = append(prefixes, pattern[:i+1])
				}
			}
		}
	}
	for _, prefix := range distinct(prefixes) {
		for _, c := range s.routingColumns() {
			templates = append(templates, prefix+"{"+c.Name+">}")
			if aggregate := s.columnOf(aggregateTypeVariable); aggregate != nil && s.roles[c] == eventTypeVariable {
				templates = append(templates, prefix+"{"+aggregate.Name+"}.{"+c.Name+">}")
			}
		}
	}
	return templates
}

// matchTemplate returns the usual template that gives the most subjects which NATS spells out; empty if no template stands out.
// A stream's wildcard after the template's own prefix proves nothing.
func (s *survey) matchTemplate() (best string) {
	var bestSubjects []string
	rows := slices.Collect(maps.Values(s.indexByRouting()))
	for _, template := range s.listUsualTemplates() {
		prefix, _, _ := strings.Cut(template, "{")
		known := filter(s.renderSubjects(template, rows...), func(subject string) bool {
			st := s.findStream(subject)
			return st != nil && (prefix == "" || s.mayLackPairs(st)) && slices.ContainsFunc(st.listKnownSubjects(), func(pattern string) bool {
				spelled := strings.TrimRight(pattern, ".*>")
				return spelled != "" && strings.Count(spelled, ".") >= strings.Count(prefix, ".") && route.Overlaps(pattern, subject)
			})
		})
		switch {
		case len(known) > len(bestSubjects):
			best = template
			bestSubjects = known
		case len(known) == len(bestSubjects) && best != "" && !strings.HasPrefix(best, "{") && s.findStream(known[0]) != s.findStream(bestSubjects[0]):
			best = ""
		}
	}
	return best
}

// findRivalTemplate returns a template for a stream without pairs, if so few rows have one that these may be copies or coincidences.
func (s *survey) findRivalTemplate() string {
	template := s.matchTemplate()
	streams := filter(s.streams, func(st *stream) bool { return slices.ContainsFunc(s.renderSubjects(template, s.rows...), st.has) })
	if len(s.pairs) > 2 || len(streams) == 0 || !streams[0].Stream.RemovesConsumed || slices.Contains(streams, s.pairs[0].stream) {
		return ""
	}
	return template
}

// indexByRouting returns one recent row for each combination of the routing columns.
func (s *survey) indexByRouting() map[string]row {
	rows := map[string]row{}
	columns := s.routingColumns()
	for _, r := range s.rows {
		rows[r.join(columns)] = r
	}
	return rows
}

// mayLackPairs reports whether the stream could be the poller's although it has no pair: its messages or their rows are gone.
func (s *survey) mayLackPairs(st *stream) bool {
	return len(st.messages) == 0 || st.Stream.RemovesConsumed || !s.mapping().HasMarker() || s.user.Given(afterVariable) == "delete"
}

func (st *stream) listKnownSubjects() []string {
	known := slices.Concat(st.Config.Subjects, st.filters)
	for _, m := range st.messages {
		known = append(known, m.Subject)
	}
	return known
}

// fitLastToken turns {column>} into {column} if no row needs more tokens and the streams take no more, since own would refuse them.
func (s *survey) fitLastToken(template string) string {
	narrow := strings.Replace(template, ">}", "}", 1)
	_, pattern, _ := config.ParseSubject(template)
	if s.findStream(pattern) == nil && slices.Equal(s.renderSubjects(narrow, s.rows...), s.renderSubjects(template, s.rows...)) {
		_, pattern, _ = config.ParseSubject(narrow)
		if s.findStream(pattern) != nil {
			return narrow
		}
	}
	return template
}
