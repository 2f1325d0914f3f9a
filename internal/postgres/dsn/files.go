package dsn

import (
	"fmt"
	"net/url"
	"os"
	"regexp"
	"strings"

	"outbox-relay/internal/base/smallfile"
)

// fileParameters name the files that pgx reads while it parses. Each also has a variable, such as PGSSLROOTCERT.
var fileParameters = []string{"sslrootcert", "sslcert", "sslkey", "passfile", "servicefile"}

var (
	urlParameter     = regexp.MustCompile(`[?&](\w+)=([^&]*)`)
	keywordParameter = regexp.MustCompile(`(\w+)\s*=\s*(?:'((?:[^'\\]|\\.)*)'|((?:[^\s\\]|\\.)*))`)
	escapedCharacter = regexp.MustCompile(`\\(.)`)
)

// checkFileSizes refuses a file that is too large. pgx reads without a limit, and doesn't return the paths.
func checkFileSizes(s string) error {
	parameters := listParameters(s)
	for _, name := range fileParameters {
		path, isGiven := parameters[name]
		if !isGiven {
			name = "PG" + strings.ToUpper(name)
			path = os.Getenv(name)
		}
		if smallfile.IsTooLarge(path) {
			return fmt.Errorf("can't use the file that %s names: %w", name, smallfile.ErrTooLarge)
		}
	}
	return nil
}

// listParameters returns the parameters of a URL or a keyword/value string. It leaves errors of syntax to pgx.
func listParameters(s string) map[string]string {
	parameters := map[string]string{}
	if driverScheme.MatchString(s) {
		for _, found := range urlParameter.FindAllStringSubmatch(s, -1) {
			parameters[found[1]], _ = url.PathUnescape(strings.TrimSpace(found[2]))
		}
		return parameters
	}
	for _, found := range keywordParameter.FindAllStringSubmatch(s, -1) {
		parameters[found[1]] = escapedCharacter.ReplaceAllString(found[2]+found[3], "$1")
	}
	return parameters
}
