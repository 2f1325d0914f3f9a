package config

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"strings"

	"github.com/hashicorp/go-envparse"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// LoadEnvFiles sets the variables that the files have. A later file overrides an earlier one, and the environment
// overrides all. An error shows no value.
func LoadEnvFiles(paths []string) error {
	variables := map[string]string{}
	for _, path := range paths {
		if err := readEnvFile(path, variables); err != nil {
			return err
		}
	}
	for name, value := range variables {
		if given, set := os.LookupEnv(name); given != "" || set && name == prefix+"_HTTP_ADDR" { // empty turns HTTP off
			continue
		}
		if err := os.Setenv(name, value); err != nil {
			return fmt.Errorf("set %s: %w", name, err)
		}
	}
	return nil
}

func readEnvFile(path string, variables map[string]string) error {
	content, err := os.ReadFile(path)
	if err == nil { // Windows writes a byte order mark, and its PowerShell writes UTF-16
		content, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), content)
	}
	if err != nil {
		return fmt.Errorf("%s can't be read: %s", path, reason(err))
	}
	for i, line := range lineEnd.Split(string(content), -1) {
		if strings.HasPrefix(strings.TrimSpace(line), ";") { // a comment for systemd
			continue
		}
		parsed, err := envparse.Parse(strings.NewReader(quoteBareValue(line)))
		if err != nil {
			return fmt.Errorf("line %d of %s is not NAME=value: write one variable per line, and a value with special characters in single quotes", i+1, path)
		}
		maps.Copy(variables, parsed)
	}
	return nil
}

var (
	lineEnd   = regexp.MustCompile(`\r\n?|\n`)
	bareValue = regexp.MustCompile(`^([\w\s]+=)(\s*[^\s'"#].*?|#.*?)(\s+#.*)?\s*$`)
)

// quoteBareValue keeps # and quotes within a value that doesn't begin with a quote, as systemd and Compose do.
// The library would cut a password at its #.
func quoteBareValue(line string) string {
	parts := bareValue.FindStringSubmatch(line)
	if parts == nil {
		return line
	}
	return parts[1] + "'" + strings.ReplaceAll(strings.TrimSpace(parts[2]), "'", `'"'"'`) + "'"
}

// sqlNames matches the variables in which double quotes are SQL's.
var sqlNames = regexp.MustCompile(`_TABLE$|_COLUMN|_SCHEMA$`)

// Quoted returns the variables whose values are enclosed in quotes, which `docker run --env-file` leaves there.
func Quoted() (names []string) {
	for _, v := range Variables() {
		value := strings.TrimSpace(os.Getenv(v.Name))
		if len(value) >= 2 && value[0] == value[len(value)-1] && (value[0] == '\'' || value[0] == '"' && !sqlNames.MatchString(v.Name)) {
			names = append(names, v.Name)
		}
	}
	return names
}
