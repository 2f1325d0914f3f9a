package config

import (
	"os"
	"testing"
)

func TestOnlyRefusedQuotesAreRemoved(t *testing.T) {
	path := t.TempDir() + "/password"
	if err := os.WriteFile(path, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	values := map[string]struct{ given, want string }{
		"POSTGRES_URL":     {`"postgres://db/app?user=a&port=1"`, `postgres://db/app?user=a&port=1`},
		"TABLE":            {`'public."Outbox"'`, `public."Outbox"`},
		"TABLE_LAYOUT":     {`'as-is'`, `as-is`},
		"COLUMN_ID":        {`"Id"`, `"Id"`},
		"COLUMN_STATUS":    {`'"State"'`, `"State"`},
		"STATUS_PENDING":   {`'to do'`, `'to do'`},
		"STATUS_PUBLISHED": {`sent`, `sent`},
		"SUBJECT":          {`'events.{event_type>}'`, `events.{event_type>}`},
		"PAYLOAD_COLUMNS":  {`'1.0':v,'x':n,a`, `'1.0':v,'x':n,a`},
		"NATS_USER":        {`relay`, `relay`},
		"NATS_PASSWORD":    {`"secret"`, `"secret"`},
		"NATS_CA":          {"'" + path + "'", path},
		"HTTP_ADDR":        {`""`, ``},
		"STREAM_MAX_AGE":   {` "7 days" `, `7 days`},
	}
	for name, value := range values {
		t.Setenv("OUTBOX_"+name, value.given)
	}
	RemoveRefusedQuotes()
	for name, value := range values {
		equal(t, name, os.Getenv("OUTBOX_"+name), value.want)
	}
	if _, err := Load(false); err != nil {
		t.Error(err)
	}
}
