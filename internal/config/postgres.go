package config

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/kelseyhightower/envconfig"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres/dsn"
)

// maxIdentifier is Postgres's limit for a name, in bytes. Postgres cuts a longer one without an error, so
// it is refused here.
const maxIdentifier = 63

// parseTables reads one table or several, with commas between them. In the names of further tables, * stands for any characters,
// unless it is quoted.
func parseTables(s string) (outbox.Table, error) {
	first, rest, several := cutTable(s)
	table, err := parseTable(first)
	for err == nil && several {
		var next string
		next, rest, several = cutTable(rest)
		if next == "" {
			continue
		}
		var pattern outbox.Pattern
		pattern, err = parsePattern(next)
		table.More = append(table.More, pattern)
	}
	return table, err
}

// cutTable cuts the first table from a list, at a comma that is not quoted.
func cutTable(s string) (table, rest string, more bool) {
	quoted := false
	for i, c := range s {
		switch {
		case c == '"':
			quoted = !quoted
		case c == ',' && !quoted:
			return strings.TrimSpace(s[:i]), s[i+1:], true
		}
	}
	return strings.TrimSpace(s), "", false
}

// parsePattern reads the name of a further table. A * that is not quoted is replaced by a letter that no name has before the name is
// read, and then by what LIKE takes.
func parsePattern(s string) (outbox.Pattern, error) {
	const any = "\uFFFF"
	quoted := false
	table, err := parseTable(strings.Map(func(c rune) rune {
		quoted = quoted != (c == '"')
		if c == '*' && !quoted {
			return '\uFFFF'
		}
		return c
	}, s))
	if err != nil {
		return outbox.Pattern{}, errors.New(strings.ReplaceAll(err.Error(), any, "*"))
	}
	like := strings.NewReplacer(`\`, `\\`, `%`, `\%`, `_`, `\_`, any, `%`)
	return outbox.Pattern{Schema: like.Replace(table.Schema), Name: like.Replace(table.Name)}, nil
}

// parseTable reads table or schema.table as Postgres does: what is not quoted is folded to lower case.
// Without a schema it is public, whatever search_path the role has. Only the schema and the name of the
// result are set.
func parseTable(s string) (outbox.Table, error) {
	if !utf8.ValidString(s) {
		return outbox.Table{}, fmt.Errorf("is %q: write it in UTF-8", s)
	}
	var parts []string
	for rest := s; ; {
		identifier, after, err := cutIdentifier(rest)
		if err != nil {
			return outbox.Table{}, fmt.Errorf("is %q, which %w", s, err)
		}
		parts = append(parts, identifier)
		if after == "" {
			break
		}
		var dot bool
		if rest, dot = strings.CutPrefix(after, "."); !dot {
			return outbox.Table{}, fmt.Errorf("is %q, which has more text after a name: write schema.table, with special characters in double quotes", s)
		}
	}
	switch len(parts) {
	case 1:
		return outbox.Table{Schema: "public", Name: parts[0]}, nil
	case 2:
		return outbox.Table{Schema: parts[0], Name: parts[1]}, nil
	}
	return outbox.Table{}, fmt.Errorf("is %q, which has more than two names: write schema.table", s)
}

// cutIdentifier cuts one identifier, quoted or not, from the front of s, and returns it as the catalogs
// have it. Its errors are to be read after "which".
func cutIdentifier(s string) (identifier, rest string, err error) {
	if quoted, ok := strings.CutPrefix(s, `"`); ok {
		identifier, rest, err = cutQuoted(quoted)
	} else {
		identifier, rest, err = cutPlain(s)
	}
	switch {
	case err != nil:
	case identifier == "":
		err = errors.New("holds an empty name: fill it in")
	case len(identifier) > maxIdentifier:
		err = fmt.Errorf("holds a name of %d bytes: Postgres keeps only %d", len(identifier), maxIdentifier)
	}
	return identifier, rest, err
}

// cutQuoted cuts an identifier whose opening quote is gone already. A doubled quote is one that belongs to
// the name.
func cutQuoted(s string) (identifier, rest string, err error) {
	for i := 0; i < len(s); i++ {
		if s[i] != '"' {
			continue
		}
		if i+1 < len(s) && s[i+1] == '"' {
			i++
			continue
		}
		return strings.ReplaceAll(s[:i], `""`, `"`), s[i+1:], nil
	}
	return "", "", errors.New("has no closing double quote")
}

// cutPlain cuts an identifier that is not quoted. It is empty where s begins with a character that needs
// quotes.
func cutPlain(s string) (identifier, rest string, err error) {
	end := strings.IndexFunc(s, func(r rune) bool {
		return !(r == '_' || r == '$' || '0' <= r && r <= '9' || isIdentifierStart(r))
	})
	if end < 0 {
		end = len(s)
	}
	identifier = s[:end]
	if identifier != "" && !isIdentifierStart([]rune(identifier)[0]) {
		return "", "", errors.New("holds a name that begins with a digit or $: put it in double quotes")
	}
	return foldASCII(identifier), s[end:], nil
}

// isIdentifierStart reports whether a name without quotes can begin with r. To Postgres every character
// outside ASCII is a letter.
func isIdentifierStart(r rune) bool {
	return r == '_' || 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || r >= 0x80
}

// foldASCII folds an identifier as Postgres does in a UTF8 database: only A to Z.
func foldASCII(s string) string {
	return strings.Map(func(r rune) rune {
		if 'A' <= r && r <= 'Z' {
			return r + 'a' - 'A'
		}
		return r
	}, s)
}

// slotName is what Postgres takes as the name of a replication slot.
var slotName = regexp.MustCompile(`^[a-z0-9_]{1,63}$`)

// parseSlot does not fold upper case: Postgres refuses it in a slot's name, and so does this.
func parseSlot(s string) (string, error) {
	if !slotName.MatchString(s) {
		return "", fmt.Errorf("is %q: a slot's name has 1 to 63 characters of a-z 0-9 _", s)
	}
	return s, nil
}

// parsePublication takes the name as it is, without SQL's quoting and folding.
func parsePublication(s string) (string, error) {
	if len(s) > maxIdentifier {
		return "", fmt.Errorf("has %d bytes: Postgres keeps only %d", len(s), maxIdentifier)
	}
	if !utf8.ValidString(s) || strings.ContainsFunc(s, unicode.IsControl) {
		return "", fmt.Errorf("is %q: write it in UTF-8, without control characters", s)
	}
	return s, nil
}

// checkPostgresURL leaves the judgement to the package that every command connects by.
func checkPostgresURL(s string) error {
	_, err := dsn.Parse(s)
	return err
}

// databaseURLHint points to the variable that most applications have. The relay doesn't read it, since it
// often names a pooler, or a role that may not replicate.
func databaseURLHint() string {
	if os.Getenv("DATABASE_URL") == "" {
		return ""
	}
	return `; DATABASE_URL is set, which the relay doesn't read: if it leads to Postgres without a pooler, export OUTBOX_POSTGRES_URL="$DATABASE_URL"`
}

// LoadPostgresURL reads the URL of Postgres, and no other variable.
func LoadPostgresURL() (string, error) {
	var env environment
	if err := envconfig.Process(prefix, &env); err != nil {
		return "", fmt.Errorf("read the environment: %w", err)
	}
	env.name()
	var found faults
	url := readSecret(&found, env.PostgresURL, env.PostgresURLFile, checkPostgresURL)
	if len(found) > 0 {
		return "", errors.Join(found...)
	}
	return url()
}

// ParseTable reads the name of one table as OUTBOX_TABLE does.
func ParseTable(s string) (outbox.Table, error) { return parseTable(strings.TrimSpace(s)) }
