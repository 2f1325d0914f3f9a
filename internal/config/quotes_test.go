package config

import (
	"os"
	"testing"
)

func TestEnclosingQuotesAreRemoved(t *testing.T) {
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
		"STATUS_PENDING":   {`'to do'`, `to do`},
		"STREAM":           {`"EVENTS"`, `EVENTS`},
		"SOURCE":           {`'/shop'`, `/shop`},
		"HEADER_COLUMNS":   {`"'1':one,b"`, `'1':one,b`},
		"STATUS_PUBLISHED": {`sent`, `sent`},
		"SUBJECT":          {`'events.{event_type>}'`, `events.{event_type>}`},
		"PAYLOAD_COLUMNS":  {`'1.0':v,'x':n,a`, `'1.0':v,'x':n,a`},
		"NATS_USER":        {`relay`, `relay`},
		"NATS_PASSWORD":    {`"secret"`, `"secret"`},
		"NATS_CA":          {"'" + path + "'", path},
		"NATS_TOKEN":       {`""`, ``},
		"HTTP_TOKEN":       {`"0123456789abcdef"`, `0123456789abcdef`},
		"HTTP_ADDR":        {`""`, ``},
		"STREAM_MAX_AGE":   {` "7 days" `, `7 days`},
	}
	for name, value := range values {
		t.Setenv("OUTBOX_"+name, value.given)
	}
	RemoveQuotes()
	t.Cleanup(func() { givenWithQuotes = nil })
	equal(t, "quoted secrets", ListQuotedSecrets(), []string{"OUTBOX_NATS_PASSWORD"})
	for name, value := range values {
		equal(t, name, os.Getenv("OUTBOX_"+name), value.want)
	}
	if _, err := Load(false); err != nil {
		t.Error(err)
	}
}

func TestQuotesOfSQLStay(t *testing.T) {
	for given, want := range map[string]string{
		`"Events"`:            `"Events"`,
		`"outbox"."Events"`:   `"outbox"."Events"`,
		`"outbox.events"`:     `outbox.events`,
		`"orders,payments"`:   `orders,payments`,
		`"\"Events\""`:        `"Events"`,
		`'"events.archived"'`: `"events.archived"`,
	} {
		t.Setenv("OUTBOX_TABLE", given)
		RemoveQuotes()
		equal(t, given, os.Getenv("OUTBOX_TABLE"), want)
	}
}
