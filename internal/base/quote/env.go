package quote

import (
	"fmt"
	"regexp"
	"strings"
)

// bareEnvValue matches the values that need no quotes. In an assignment, a shell expands neither braces nor wildcards.
// Braces must come in pairs, since zsh refuses a single closing one.
var bareEnvValue = regexp.MustCompile(`^(?:[\pL\pN_.,:/+@%*?^\[\]-]|\{[\w-]*\})*$`)

// EnvValue returns text as a value that a shell, systemd and Compose all read the same in a file of variables. It adds quotes only
// where one of them needs some, since Docker and kubectl take quotes for a part of the value.
func EnvValue(text string) (string, error) {
	switch {
	case bareEnvValue.MatchString(text):
		return text, nil
	case Line(text) != text:
	case !strings.Contains(text, "'") && !strings.HasSuffix(text, `\`): // Compose reads \' as a quote
		return "'" + text + "'", nil
	case !strings.ContainsAny(text, "$`\\"):
		return `"` + strings.ReplaceAll(text, `"`, `\"`) + `"`, nil
	}
	return "", fmt.Errorf("%q has characters that a shell, systemd and Compose read differently: set the variables by hand", text)
}
