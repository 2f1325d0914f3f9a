package checks

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// Beyond the machine a connection has to be encrypted, and the server verified.
func TestJudgeTLS(t *testing.T) {
	for _, c := range []struct {
		url, inUse string
		state      State
		says       string
	}{
		{"postgres://relay@localhost/app?sslmode=disable", "", OK, "on this machine"},
		{"postgres://relay@127.0.0.1/app?sslmode=require", "TLSv1.3", OK, "TLSv1.3"},
		{"postgres://relay@db.example/app?sslmode=prefer", "", Warning, "not encrypted"},
		{"postgres://relay@db.example/app?sslmode=require", "TLSv1.3", Warning, "isn't verified"},
		{"postgres://relay@db.example/app?sslmode=verify-ca", "TLSv1.3", OK, "channel_binding=require enforces it"},
		{"postgres://relay@db.example/app?sslmode=verify-full&channel_binding=disable", "TLSv1.3", OK, "channel binding is off"},
		{"postgres://relay@db.example/app?sslmode=verify-full&channel_binding=require", "TLSv1.3", OK, "the password is bound to the TLS connection"},
		{"host=/var/run/postgresql user=relay dbname=app", "", OK, "on this machine"},
	} {
		config, err := pgx.ParseConfig(c.url)
		if err != nil {
			t.Fatal(err)
		}
		result := judgeTLS(config, c.inUse)
		state := result.State
		f := result.Summarize()
		if state != c.state || !strings.Contains(f.What, c.says) || (state == Warning) != (f.Remedy != "") {
			t.Errorf("%s: %s, %+v", c.url, state, f)
		}
	}
}
