package config

// This file handles the quotes that `docker run --env-file` and `kubectl create configmap --from-env-file` leave in a value.

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/hashicorp/go-envparse"
)

// MountRemedy is for a value that is valid both with and without its quotes.
const MountRemedy = "mount the env file, and set " + EnvFileVariable + " to its path"

// RemoveRefusedQuotes unquotes each variable of the environment that is invalid while it is quoted. A value that is valid
// with its quotes, such as a password, keeps them.
func RemoveRefusedQuotes() {
	enclosed := map[string]string{}
	for _, v := range Variables() {
		if inner, isEnclosed := Unquote(os.Getenv(v.Name)); isEnclosed {
			enclosed[v.Name] = inner
		}
	}
	// One wrong value can cause faults of later variables, so each round corrects only the first.
	for len(enclosed) > 0 {
		refused := listRefusedVariables()
		i := slices.IndexFunc(refused, func(name string) bool {
			_, isEnclosed := enclosed[name]
			return isEnclosed
		})
		if i < 0 {
			return
		}
		_ = os.Setenv(refused[i], enclosed[refused[i]]) // the name is valid
		delete(enclosed, refused[i])
	}
}

// listRefusedVariables returns the variable of each fault that Load finds, in the order of the faults.
func listRefusedVariables() (names []string) {
	var found faults
	if _, err := readEnvironment(&found, true); err != nil {
		return nil
	}
	for _, err := range found {
		if f, isFault := errors.AsType[*Fault](err); isFault {
			names = append(names, f.Variable)
		}
	}
	return names
}

// Unquote returns the text that an env file means by a value within one pair of single or double quotes. isEnclosed is false for any
// other value.
func Unquote(value string) (inner string, isEnclosed bool) {
	value = strings.TrimSpace(value)
	if value == "" || value[0] == '`' || quotedValue.FindString(value) != value {
		return "", false
	}
	parsed, err := envparse.Parse(strings.NewReader("VALUE=" + value))
	return parsed["VALUE"], err == nil
}

// KeepsQuotes reports whether the quoted value is valid as it is, so that RemoveRefusedQuotes would leave its quotes.
// The variable must be set in the environment.
func KeepsQuotes(variable, quoted string) bool {
	value := os.Getenv(variable)
	defer func() { _ = os.Setenv(variable, value) }() // the name is valid
	_ = os.Setenv(variable, quoted)
	return !slices.Contains(listRefusedVariables(), variable)
}

// sqlNames matches the variables in which double quotes are SQL's.
var sqlNames = regexp.MustCompile(`_TABLE$|_COLUMN|_SCHEMA$`)

// quotedConstants matches a list that has a constant within its first double quotes.
var quotedConstants = regexp.MustCompile(`^"(?:[^"]|\\")*':`)

// quotedQualifiedName matches a schema and a table within one pair of double quotes, which SQL takes for one name with a dot.
var quotedQualifiedName = regexp.MustCompile(`^"[^"]+\.[^"]+"$`)

// Quoted returns the variables whose values are enclosed in quotes, and were accepted that way.
func Quoted() (names []string) {
	for _, v := range Variables() {
		value := strings.TrimSpace(os.Getenv(v.Name))
		isSQLName := sqlNames.MatchString(v.Name) && !quotedConstants.MatchString(value) && !quotedQualifiedName.MatchString(value)
		if len(value) >= 2 && value[0] == value[len(value)-1] && (value[0] == '\'' || value[0] == '"' && !isSQLName) {
			names = append(names, v.Name)
		}
	}
	return names
}
