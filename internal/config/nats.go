package config

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"outbox-relay/sink"

	"github.com/kelseyhightower/envconfig"
	"github.com/nats-io/nkeys"
)

// maxStreamName is the limit of nats-server, in bytes.
const maxStreamName = 255

// parseServers returns the servers as nats.go takes them, with any credentials in them. An error names a
// server by its place in the list, never by its text, which may hold a password.
func parseServers(s string) ([]string, error) {
	var servers, problems []string
	for i, part := range strings.Split(s, ",") {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		server, err := parseServer(part)
		if err != nil {
			problems = append(problems, fmt.Sprintf("server %d %s", i+1, err))
		}
		servers = append(servers, server)
	}
	websockets := len(slices.DeleteFunc(slices.Clone(servers), func(url string) bool { return !strings.HasPrefix(url, "ws") }))
	switch {
	case len(servers) == 0:
		problems = append(problems, "write nats://host:4222")
	case len(problems) == 0 && websockets > 0 && websockets < len(servers):
		problems = append(problems, "use WebSockets for all servers or for none")
	}
	if len(problems) > 0 {
		return nil, errors.New("is not a list of servers: " + strings.Join(problems, "; "))
	}
	return servers, nil
}

// parseServer reads one server. What follows the port is often the rest of a password with an unescaped
// character, so it is refused.
func parseServer(s string) (string, error) {
	if port := strings.TrimPrefix(s, ":"); isPort(port, 1) {
		return "", errors.New("is a bare port: write nats://127.0.0.1:PORT for this machine, or nats://host:PORT")
	}
	if !strings.Contains(s, "://") {
		return "", errors.New("has no scheme: write nats://host:4222")
	}
	u, err := url.Parse(s)
	if err != nil {
		return "", errors.New("cannot be parsed: write nats://host:4222, with special characters of a password as %XX")
	}
	path := strings.Trim(u.Path, "/")
	switch u.Scheme {
	case "nats", "tls":
	case "ws", "wss":
		if !strings.Contains(path, "@") { // a proxy may route by the path
			path = ""
		}
	default:
		return "", errors.New("has a scheme other than nats, tls, ws or wss")
	}
	if u.Hostname() == "" {
		return "", errors.New("has no host: write nats://host:4222")
	}
	if port := u.Port(); port != "" && !isPort(port, 1) {
		return "", errors.New("has a port outside the range 1 to 65535")
	}
	if path != "" || u.RawQuery != "" || u.Fragment != "" {
		return "", errors.New("has more text after the port: remove it, and write special characters of a password as %XX")
	}
	return strings.ReplaceAll(u.String(), ",", "%2C"), nil // nats.go splits the list at commas
}

// isPort reports whether s is a port from lowest on. The lowest is 0 for an address to listen on, where the
// system chooses one.
func isPort(s string, lowest int) bool {
	n, err := strconv.ParseUint(s, 10, 16)
	return err == nil && int(n) >= lowest
}

// checkSeed accepts the seed of a user nkey only: those of accounts and operators are seeds, too.
func checkSeed(seed string) error {
	problem := errors.New("is not the seed of a user nkey, which begins with SU")
	pair, err := nkeys.FromSeed([]byte(seed))
	if err != nil {
		return problem
	}
	defer pair.Wipe()
	public, err := pair.PublicKey()
	if err != nil || !nkeys.IsValidPublicUserKey(public) {
		return problem
	}
	return nil
}

// parseStream refuses what can't be in a stream's name, which is a token of the subjects of the JetStream
// API.
func parseStream(s string) (string, error) {
	if len(s) > maxStreamName {
		return "", fmt.Errorf("has %d bytes: a stream's name has at most %d", len(s), maxStreamName)
	}
	if !isName(s, `.*>/\`) {
		return "", fmt.Errorf(`is %q: a stream's name has no white space, no . * > / \ and nothing unprintable`, s)
	}
	return s, nil
}

// parseDomain reads a JetStream domain, which is one token of the subjects of the API ($JS.<domain>.API).
func parseDomain(s string) (string, error) {
	if !isName(s, ".*>") {
		return "", fmt.Errorf("is %q: a domain is one token, without white space or . * >", s)
	}
	return s, nil
}

// parseInboxPrefix reads a subject without wildcards, of one token or more. Answers come on subjects below
// it.
func parseInboxPrefix(s string) (string, error) {
	for token := range strings.SplitSeq(s, ".") {
		if !isName(token, "*>") {
			return "", fmt.Errorf("is %q: write tokens separated by single dots, without white space or * >", s)
		}
	}
	return s, nil
}

// isName reports whether s is not empty, printable, without space and without
// these characters.
func isName(s, without string) bool {
	return s != "" && !strings.ContainsAny(s, without) && !strings.ContainsFunc(s, func(r rune) bool {
		return unicode.IsSpace(r) || !unicode.IsPrint(r)
	})
}

// LoadNATS reads how to reach NATS, and no other variable.
func LoadNATS() (sink.Config, error) {
	var env environment
	err := envconfig.Process(prefix, &env)
	env.name()
	found := faults{err}
	c := env.nats(&found)
	return c, errors.Join(found...)
}
