package ops

import (
	"net/url"
	"os"
	"slices"
	"strings"

	"outbox-relay/internal/ops/otelenv"
)

// minSecretLength keeps short values, such as a tenant's number, from being replaced all over a message.
const minSecretLength = 4

// newCollectorRedactor returns a replacer for the secrets in the OTEL_ variables. The exporter's errors contain
// the endpoint's path and the collector's answer, which may repeat a header.
func newCollectorRedactor() *strings.Replacer {
	var secrets, pairs []string
	for _, prefix := range otelenv.ExporterPrefixes {
		secrets = slices.Concat(secrets, listEndpointSecrets(os.Getenv(prefix+"ENDPOINT")), listHeaderSecrets(os.Getenv(prefix+"HEADERS")))
	}
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) }) // one may begin with another
	for _, secret := range secrets {
		if len(secret) >= minSecretLength {
			pairs = append(pairs, secret, "[redacted]")
		}
	}
	return strings.NewReplacer(pairs...)
}

// listEndpointSecrets returns the parts of an endpoint that may be secret. The exporter itself drops the user
// information and the query.
func listEndpointSecrets(endpoint string) []string {
	u, err := url.Parse(strings.TrimSpace(endpoint))
	if err != nil {
		return nil // the exporter ignores it
	}
	var secrets []string
	for _, path := range []string{u.Path, u.EscapedPath()} {
		secrets = append(secrets, strings.Trim(strings.TrimSuffix(path, "/v1/traces"), "/"))
	}
	if u.User == nil && strings.Contains(endpoint, "@") { // unescaped credentials were read as the host
		secrets = append(secrets, u.Host, u.Hostname())
	}
	return secrets
}

// listHeaderSecrets returns the words of the values in a list of name=value pairs.
func listHeaderSecrets(headers string) (secrets []string) {
	for header := range strings.SplitSeq(headers, ",") {
		_, value, _ := strings.Cut(header, "=")
		if decoded, err := url.PathUnescape(value); err == nil {
			secrets = append(secrets, strings.Fields(decoded)...)
		}
	}
	return secrets
}
