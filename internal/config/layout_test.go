package config

import (
	"strings"
	"testing"

	"outbox-relay/internal/event"
)

func TestAsIsDefaults(t *testing.T) {
	cfg := load(t, map[string]string{"TABLE_LAYOUT": "as-is", "COLUMN_EVENT_TYPE": "Kind", "COLUMN_PUBLISHED_AT": "sent", "PAYLOAD_COLUMNS": `Kind , "a,B"`, "SUBJECT": ""})
	table := cfg.Relay.Table
	equal(t, "subject", cfg.Subject, "events.{event_type}")
	equal(t, "schema", table.OwnSchema, "outbox_relay")
	equal(t, "columns", table.Columns.Required(), []string{"a,B", "kind", "sent"})
}

func TestNoneIsNoColumn(t *testing.T) {
	cfg := load(t, map[string]string{"TABLE_LAYOUT": "as-is", "AFTER_PUBLISH": "delete", "COLUMN_STATUS": "s", "STATUS_PENDING": "none", "STATUS_PUBLISHED": "none",
		"COLUMN_PUBLISHED_AT": "none", "COLUMN_DUE_AT": "none", "COLUMN_PAYLOAD": `"none"`, "HEADER_COLUMNS": ` "A b" : a-b , ttl:Nats-TTL`, "SUBJECT": ""})
	columns := cfg.Relay.Table.Columns
	equal(t, "columns", columns.Required(), []string{"A b", "none", "s", "ttl"})
	equal(t, "statuses", columns.Statuses, event.Statuses{Pending: []string{"none"}})
	equal(t, "headers", columns.HeaderColumns, []event.HeaderColumn{{Column: "A b", Name: "a-b"}, {Column: "ttl", Name: "Nats-TTL"}})
}

func TestAsIsFaults(t *testing.T) {
	for given, want := range map[string]string{
		"":                                           "the table has no marker",
		"TABLE_LAYOUT=managed SCHEMA=x":              "OUTBOX_SCHEMA is only for OUTBOX_TABLE_LAYOUT=as-is",
		"COLUMN_STATUS=s STATUS_PENDING=a":           "OUTBOX_STATUS_PUBLISHED is required",
		"STATUS_FAILED=a":                            "is set without OUTBOX_COLUMN_STATUS",
		"STATUS_PENDING=a STATUS_PUBLISHED=b,a":      "already in OUTBOX_STATUS_PENDING",
		"STATUS_PENDING=a,":                          "an empty value",
		"COLUMN_CREATED_AT=t COLUMN_PUBLISHED_AT=t":  "the relay writes the marker",
		"PAYLOAD_COLUMNS=a,t COLUMN_PUBLISHED_AT=t":  "has the marker t",
		"PAYLOAD_COLUMNS=a COLUMN_PAYLOAD=b":         "keep one of them",
		"PAYLOAD_COLUMNS=a,A":                        "list each column once",
		"PAYLOAD_COLUMNS=a:x,b:x":                    "two members named",
		"HEADER_COLUMNS=a:":                          "list each column once",
		"HEADER_COLUMNS=a:Nats-Msg-Id":               "which NATS or the relay sets",
		"HEADER_COLUMNS=a:CE-ID":                     "which NATS or the relay sets",
		"HEADER_COLUMNS=größe":                       "printable ASCII",
		"HEADER_COLUMNS=a,b:A":                       "two headers named",
		"HEADER_COLUMNS=t COLUMN_PUBLISHED_AT=t":     "which the relay writes",
		"COLUMN_ORDER=t COLUMN_PUBLISHED_AT=t":       "which the relay writes",
		"TABLE_LAYOUT=managed HEADER_COLUMNS=status": "which the relay writes",
		"TABLE_LAYOUT=managed COLUMN_ORDER=n":        "is only for",
		"TIME_ZONE=CET":                              "such as Europe/Berlin",
		"TIME_ZONE=+02:00":                           "such as Europe/Berlin",
		"COLUMN_STATUS=s RETENTION=1h":               "needs a time column",
	} {
		t.Run(given, func(t *testing.T) {
			variables := map[string]string{"TABLE_LAYOUT": "as-is"}
			for pair := range strings.FieldsSeq(given) {
				name, value, _ := strings.Cut(pair, "=")
				variables[name] = value
			}
			if got := strings.Join(faultsOf(t, with(variables)), "\n"); !strings.Contains(got, want) {
				t.Errorf("got %s, want %q", got, want)
			}
		})
	}
}
