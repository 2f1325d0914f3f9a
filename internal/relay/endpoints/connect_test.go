package endpoints

import (
	"net"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// The driver tries each address with TLS and then without it.
func TestOutageIsDescribedOnceInOneLine(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if err := listener.Close(); err != nil {
		t.Fatal(err)
	}
	_, err = pgconn.Connect(t.Context(), "postgres://relay@"+listener.Addr().String()+"/app?sslmode=prefer")
	if text := describeAttempts(err); strings.Count(text, "connection refused") != 1 || strings.Contains(text, "\n") {
		t.Errorf("got %q", text)
	}
}
