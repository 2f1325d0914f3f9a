package sink

import (
	"cmp"
	"net"
	"net/url"
	"strconv"
	"strings"

	"github.com/nats-io/nats.go"
)

// splitServers returns one URL per entry. As with nats.Connect, a caller may put several into one, separated by commas.
// A WebSocket URL stays whole, since its path or password may contain a comma.
func splitServers(entries []string) (servers []string) {
	if findWebsockets(entries) != nil {
		return entries
	}
	for _, entry := range entries {
		for server := range strings.SplitSeq(entry, ",") {
			if strings.TrimSpace(server) != "" {
				servers = append(servers, server)
			}
		}
	}
	return servers
}

// parseServer reads a server's URL as the client library does, for which the scheme is optional.
func parseServer(server string) (*url.URL, error) {
	server = strings.TrimSpace(server)
	if !strings.Contains(server, "://") {
		server = "nats://" + server
	}
	return url.Parse(server)
}

// parseServers leaves out malformed URLs, which the client library reports.
func parseServers(servers []string) (parsed []*url.URL) {
	for _, server := range servers {
		if u, err := parseServer(server); err == nil {
			parsed = append(parsed, u)
		}
	}
	return parsed
}

// addressOf returns a server's host and port.
func addressOf(u *url.URL) string {
	return net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), websocketPorts[u.Scheme], strconv.Itoa(nats.DefaultPort)))
}

// joinLibraryURLs returns the list of servers for the client library, all with the scheme nats://.
//
// The type wire does TLS and WebSocket by itself, and refuses plain text if a URL asks for TLS. Given tls://, the library would
// refuse a server that doesn't offer TLS in its greeting, even if a balancer in front of that server has secured the connection.
func joinLibraryURLs(servers ...string) string {
	var list []string
	for _, server := range servers {
		if u, err := parseServer(server); err == nil {
			plain := url.URL{Scheme: "nats", User: u.User, Host: addressOf(u)}
			// The library splits the list at commas, and a password can contain one.
			server = strings.ReplaceAll(plain.String(), ",", "%2C")
		}
		list = append(list, server)
	}
	return strings.Join(list, ",")
}
