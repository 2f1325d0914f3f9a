package quote

import (
	"fmt"
	"strings"
)

// EnvValue returns text as a value that a shell, systemd and Compose all read the same in a file of variables.
func EnvValue(text string) (string, error) {
	switch {
	case text == "", plainWord.MatchString(strings.ReplaceAll(text, ",", "")):
		return text, nil
	case Line(text) != text:
	case !strings.Contains(text, "'") && !strings.HasSuffix(text, `\`): // Compose reads \' as a quote
		return "'" + text + "'", nil
	case !strings.ContainsAny(text, "$`\\"):
		return `"` + strings.ReplaceAll(text, `"`, `\"`) + `"`, nil
	}
	return "", fmt.Errorf("%q has characters that a shell, systemd and Compose read differently: set the variables by hand", text)
}
