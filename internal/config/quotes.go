package config

// This file handles the quotes that `docker run --env-file` and `kubectl create configmap --from-env-file` leave in a value.

import (
	"os"
	"regexp"
	"strings"

	"github.com/hashicorp/go-envparse"
)

var (
	// secretVariable matches the variables that keep their quotes, since any text can be a password or token.
	secretVariable = regexp.MustCompile(`_(PASSWORD|TOKEN)$`)
	// sqlVariable matches the variables that hold one name of SQL, and sqlListVariable those that can hold several.
	sqlVariable     = regexp.MustCompile(`_COLUMN_|_SCHEMA$`)
	sqlListVariable = regexp.MustCompile(`_TABLE$|_COLUMNS$`)
)

// givenWithQuotes has the values that RemoveQuotes has changed, as they were given, by variable.
var givenWithQuotes map[string]string

// RemoveQuotes removes one pair of enclosing quotes from each variable of the environment. Call it once, before LoadEnvFiles,
// which removes the quotes of its own values.
func RemoveQuotes() {
	givenWithQuotes = map[string]string{}
	for _, v := range Variables() {
		given := strings.TrimSpace(os.Getenv(v.Name))
		inner, isEnclosed := unquote(given)
		if isEnclosed && !mayBeSecretWithQuotes(v.Name, given) && !isQuotedSQLName(v.Name, given) {
			givenWithQuotes[v.Name] = given
			_ = os.Setenv(v.Name, inner) // the name is valid
		}
	}
}

// unquote returns the text that an env file means by a value within one pair of single or double quotes. isEnclosed is false for any
// other value.
func unquote(value string) (inner string, isEnclosed bool) {
	if value == "" || value[0] == '`' || quotedValue.FindString(value) != value {
		return "", false
	}
	parsed, err := envparse.Parse(strings.NewReader("VALUE=" + value))
	return parsed["VALUE"], err == nil
}

// mayBeSecretWithQuotes reports whether the quotes around a value can be part of a password or token. The HTTP token can't have
// double quotes.
func mayBeSecretWithQuotes(variable, value string) bool {
	isEmpty := len(value) == len(`""`)
	isInvalid := variable == prefix+"_HTTP_TOKEN" && value[0] == '"'
	return secretVariable.MatchString(variable) && !isEmpty && !isInvalid
}

// isQuotedSQLName reports whether the quotes around a value are SQL's, as in "EventType". Around a list or a qualified name,
// they are an env file's.
func isQuotedSQLName(variable, value string) bool {
	if value[0] != '"' || value == `""` || strings.Contains(value, `\"`) {
		return false
	}
	return sqlVariable.MatchString(variable) || sqlListVariable.MatchString(variable) && !strings.ContainsAny(value, ".,:")
}

// ListQuotedSecrets returns the variables of passwords and tokens whose values are enclosed in quotes.
func ListQuotedSecrets() (names []string) {
	for _, v := range Variables() {
		_, isEnclosed := unquote(strings.TrimSpace(os.Getenv(v.Name)))
		if isEnclosed && secretVariable.MatchString(v.Name) {
			names = append(names, v.Name)
		}
	}
	return names
}

// findQuotedSource returns the original OUTBOX_SOURCE if RemoveQuotes has changed it, and the original is a valid source, too.
func (e *environment) findQuotedSource() string {
	source, _ := parseSource(givenWithQuotes[e.Source.name])
	return source
}
