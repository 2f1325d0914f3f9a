package detect

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"outbox-relay/internal/config"
)

// choices are the answers that the questions for some variables allow.
var choices = map[string][]string{afterVariable: {"delete", "keep"}, "OUTBOX_BACKFILL": {"true", "false"}, modeVariable: {"own", "any"},
	headersVariable: {"yes", "no"}, unreadableVariable: {"encode", "publish"}}

var (
	shortAnswers = map[string]string{"y": "yes", "n": "no"}
	noneAnswers  = words(`none|.*(no|nota)marker`)
)

// ask repeats the question until the answer can be used, or there is none. check may be nil.
func (s *survey) ask(q Question, check func(answer string) error) string {
	q.Choices = choices[q.Variable]
	for text := q.Text; ; {
		answer := s.user.Ask(q)
		var err error
		switch {
		case answer == "", answer == q.Safe:
		case q.Choices != nil:
			answer = strings.ToLower(answer)
			answer = cmp.Or(shortAnswers[answer], answer)
			if !slices.Contains(q.Choices, answer) {
				err = fmt.Errorf("answer %s", strings.Join(q.Choices, " or "))
			}
		case check != nil:
			err = check(answer)
		}
		if err == nil {
			return answer
		}
		q.Text = fmt.Sprintf("%q can't be used: %s. %s", answer, err, text)
	}
}

func (s *survey) checkColumnAnswer(answer string) error {
	if s.table.findColumn(answer) == nil && !noneAnswers.has(answer) {
		return fmt.Errorf("%s has no such column", s.table.SQL)
	}
	return nil
}

// newStatusCheck refuses values that the column can't have. A text that no row has can be right, so one that looks like a typo is refused only once.
func newStatusCheck(status *column, tallies []tally) func(string) error {
	known := splitValues(joinValues(tallies))
	return func(answer string) error {
		for _, value := range splitValues(answer) {
			_, notNumber := strconv.ParseInt(value, 10, 64)
			switch nearest := config.NearestName(value, known); {
			case slices.Contains(known, value), noneAnswers.has(answer):
			case status.is(kindBoolean, kindEnum), status.is(kindInteger) && notNumber != nil:
				return fmt.Errorf("%s can't be %s", status.SQL, value)
			case notNumber != nil && nearest != "":
				known = append(known, value)
				return fmt.Errorf("no row has %s, and some have %s; repeat it if it is right", value, nearest)
			}
		}
		return nil
	}
}

func (s *survey) checkTemplate(template string) error {
	if _, _, err := config.ParseSubject(template); err != nil {
		return fmt.Errorf("the subject %w", err)
	}
	for _, token := range templateToken.FindAllStringSubmatch(template, -1) {
		if name := token[1]; s.findTokenColumn(name) == nil && name != "schema" && name != "table" {
			return fmt.Errorf("%s has no column %s", s.table.SQL, name)
		}
	}
	return nil
}
