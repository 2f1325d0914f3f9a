package config

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"

	"outbox-relay/internal/base/smallfile"

	"github.com/hashicorp/go-envparse"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// EnvFileVariable names the env file of a command that has no --env-file.
const EnvFileVariable = prefix + "_ENV_FILE"

// LoadEnvFiles sets the variables that the files have, and returns the paths of the files that have none. A later file overrides
// an earlier one, and the environment overrides all. A secret and its _FILE form count as one variable. An error shows no value.
func LoadEnvFiles(paths []string) (emptyPaths []string, err error) {
	variables := map[string]string{}
	for _, path := range paths {
		ofFile := map[string]string{}
		if err := readEnvFile(path, ofFile); err != nil {
			return nil, err
		}
		if len(ofFile) == 0 && path != os.DevNull {
			emptyPaths = append(emptyPaths, path)
		}
		dropOverriddenForms(variables, func(name string) string { return ofFile[name] })
		maps.Copy(variables, ofFile)
	}
	dropOverriddenForms(variables, os.Getenv)
	// A file that systemd or Compose reads, too, may name itself.
	if next := variables[EnvFileVariable]; next != "" && !slices.ContainsFunc(paths, func(path string) bool { return isSameFile(path, next) }) {
		return nil, errors.New("an env file can't name another with " + EnvFileVariable + ": remove that line, and pass each file with --env-file")
	}
	for name, value := range variables {
		if given, set := os.LookupEnv(name); given != "" || set && name == prefix+"_HTTP_ADDR" { // empty turns HTTP off
			continue
		}
		if err := os.Setenv(name, value); err != nil {
			return nil, fmt.Errorf("set %s: %w", name, err)
		}
	}
	return emptyPaths, nil
}

// dropOverriddenForms removes both forms of each secret that a source of higher rank sets in either form.
func dropOverriddenForms(variables map[string]string, readHigher func(name string) string) {
	for _, v := range Variables() {
		plainName, isFile := strings.CutSuffix(v.Name, "_FILE")
		if isFile && v.Name != EnvFileVariable && readHigher(plainName)+readHigher(v.Name) != "" {
			delete(variables, plainName)
			delete(variables, v.Name)
		}
	}
}

func isSameFile(path, other string) bool {
	first, err := os.Stat(path)
	if err != nil {
		return false
	}
	second, err := os.Stat(other)
	return err == nil && os.SameFile(first, second)
}

// maxEnvLine is the limit of the parser.
const maxEnvLine = 60 << 10

func readEnvFile(path string, variables map[string]string) error {
	content, err := smallfile.Read(path)
	if err == nil { // Windows writes a byte order mark, and its PowerShell writes UTF-16
		content, _, err = transform.Bytes(unicode.BOMOverride(transform.Nop), content)
	}
	if err != nil {
		return fmt.Errorf("%s can't be read: %s", path, reason(err))
	}
	lines := lineEnd.Split(string(content), -1)
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		if strings.HasPrefix(strings.TrimSpace(line), ";") { // a comment for systemd
			continue
		}
		parsed, err := envparse.Parse(strings.NewReader(cutComment(quoteBareValue(line))))
		skipped := countForeignLines(lines[i:], err == nil)
		switch {
		case skipped > 0:
			i += skipped - 1
		case losesQuotes(line, parsed):
			return fmt.Errorf("line %d of %s begins its value with a constant, whose quotes an env file removes: %s", i+1, path, QuotingRemedy)
		case err == nil:
			maps.Copy(variables, parsed)
		case len(line) > maxEnvLine:
			return fmt.Errorf("line %d of %s is longer than 60 KiB: put the value into a file of its own", i+1, path)
		default:
			return fmt.Errorf("line %d of %s is not NAME=value: write one variable per line, and a value with special characters in single quotes", i+1, path)
		}
	}
	return nil
}

var (
	lineEnd   = regexp.MustCompile(`\r\n?|\n`)
	bareValue = regexp.MustCompile(`^([\w\s]+=)(\s*[^\s'"#].*?|#.*?)(\s+#.*)?\s*$`)
	// commented matches a line up to the comment after its value.
	commented = regexp.MustCompile(`^((?:[^'"#]|'[^']*'|"(?:[^"\\]|\\.)*")*)#`)
	// assignment matches the name of a variable, and quotedValue a whole value in quotes, of any number of lines.
	assignment  = regexp.MustCompile(`^\s*(?:export\s+)?([\w.-]+)\s*=\s*`)
	quotedValue = regexp.MustCompile(`^(?s:'[^']*'|"(?:[^"\\]|\\.)*"|\x60[^\x60]*\x60)`)
	// usedLine matches a line with a variable that the relay or one of its libraries reads.
	usedLine = regexp.MustCompile(`^\s*(?:export\s+)?(?:OUTBOX_|OTEL_|SSL_CERT_|PG[A-Z]|GO(?:MEMLIMIT|GC|MAXPROCS|DEBUG)\b)\w*\s*=`)
)

// cutComment removes the comment after a value. With one, go-envparse 0.1.0 drops the value's last byte if that is not ASCII.
func cutComment(line string) string {
	if parts := commented.FindStringSubmatch(line); parts != nil {
		return parts[1]
	}
	return line
}

// countForeignLines returns how many lines to skip because they have another program's value in a syntax that the relay lacks: of
// several lines, or with other escapes. isParsed says that the first line can be read by itself. A quote that someone has
// forgotten to close must not hide the relay's variables, so nothing is skipped if one is among the lines.
func countForeignLines(lines []string, isParsed bool) int {
	name := assignment.FindString(lines[0])
	if name == "" {
		return 0
	}
	n := 1
	switch value := lines[0][len(name):]; {
	case isParsed && (!strings.HasPrefix(value, "`") || strings.Count(value, "`") > 1):
		for n < len(lines) && strings.HasSuffix(lines[n-1], `\`) && strings.TrimSpace(lines[n]) != "" && !assignment.MatchString(lines[n]) {
			n++
		}
		if n == 1 {
			return 0
		}
	case strings.HasPrefix(value, `'`), strings.HasPrefix(value, `"`), strings.HasPrefix(value, "`"):
		whole := quotedValue.FindString(strings.Join(lines, "\n")[len(name):])
		if whole == "" {
			return 0
		}
		n += strings.Count(whole, "\n")
	}
	if slices.ContainsFunc(lines[:n], usedLine.MatchString) {
		return 0
	}
	return n
}

// quoteBareValue keeps # and quotes within a value that doesn't begin with a quote, as systemd and Compose do.
// The library would cut a password at its #.
func quoteBareValue(line string) string {
	parts := bareValue.FindStringSubmatch(line)
	if parts == nil {
		return line
	}
	return parts[1] + "'" + strings.ReplaceAll(strings.TrimSpace(parts[2]), "'", `'"'"'`) + "'"
}
