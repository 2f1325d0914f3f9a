package ops

import (
	"crypto/sha256"
	"crypto/subtle"
	"net"
	"net/http"
	"net/netip"
	"strings"
)

// ownHost refuses requests whose Host may be the name of another site. Such a site can point its name at
// this address after its page was loaded (DNS rebinding), and the browser then lets that page read what is
// served here. addr is OUTBOX_HTTP_ADDR.
func ownHost(addr string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isOwnHost(r.Host, addr) {
			refuse(w, refusal(http.StatusMisdirectedRequest, "the status page does not answer to the name %q: open it with an IP address, "+
				"a name without a dot, or the name in OUTBOX_HTTP_ADDR; a proxy in front of it has to send Host: localhost", r.Host))
			return
		}
		next.ServeHTTP(w, r)
	})
}

// isOwnHost reports whether host is an IP address, a name without a dot, or the name in addr. No site has
// an address for its name, nobody can have a name without a dot in the public DNS, and the name in addr is
// configured.
func isOwnHost(host, addr string) bool {
	name := hostname(host)
	_, err := netip.ParseAddr(name)
	return err == nil || !strings.Contains(name, ".") || strings.EqualFold(name, hostname(addr))
}

// hostname returns the host of host or host:port, an IPv6 address without its brackets.
func hostname(hostport string) string {
	if host, _, err := net.SplitHostPort(hostport); err == nil {
		return host
	}
	return strings.Trim(hostport, "[]")
}

// contentPolicy is the Content-Security-Policy of every answer. The page may load its own files and ask its
// own server, and nothing else. Text from the database, such as an event's type, can become neither code
// nor markup.
const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// guarded gives every answer the headers that keep a browser from doing more with it than showing it:
// guessing another type, showing it in a frame of another site, or storing it.
func guarded(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", contentPolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("X-Frame-Options", "DENY")
		h.Set("Referrer-Policy", "no-referrer")
		h.Set("Cross-Origin-Opener-Policy", "same-origin")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Cache-Control", "no-store")
		next.ServeHTTP(w, r)
	})
}

// authorize requires the token in the header Authorization. Browsers do not send a bearer token by
// themselves, so another site can't make one retry events. Hashes are compared, so that the time that it
// takes says nothing about the token, nor about its length.
func (s *Server) authorize(r *http.Request) error {
	if s.Token == nil {
		return refusal(http.StatusForbidden, "nothing can be changed here: OUTBOX_HTTP_TOKEN is not set")
	}
	want, err := s.Token()
	if err != nil {
		return err
	}
	scheme, given, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	a := sha256.Sum256([]byte(given))
	b := sha256.Sum256([]byte(want))
	if !strings.EqualFold(scheme, "Bearer") || subtle.ConstantTimeCompare(a[:], b[:]) != 1 {
		return refusal(http.StatusUnauthorized, "this is not the token of OUTBOX_HTTP_TOKEN")
	}
	return nil
}

// hidesContent reports whether a request has no token. A wrong one is an error.
func (s *Server) hidesContent(r *http.Request) (bool, error) {
	if r.Header.Get("Authorization") == "" {
		return true, nil
	}
	return false, s.authorize(r)
}

// hasToken is for answers that anybody gets. Another Authorization, such as a proxy's, is no error there.
func (s *Server) hasToken(r *http.Request) bool {
	return r.Header.Get("Authorization") != "" && s.authorize(r) == nil
}
