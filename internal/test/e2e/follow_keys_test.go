package e2e

import (
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

func TestKeysThatAbsorbChangesAreNamed(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	keys := map[string]string{
		"absorbs_pending":    `(aggregate_id) where sent is null`,
		"absorbs_upsert":     `(aggregate_id, kind)`,
		"absorbs_expression": `(md5(payload)) where sent is null and n > 0`,
		"absorbs_included":   `(kind) include (id)`,
		"absorbs_dedup":      `(dedup_key) where sent is null`,
		"absorbs_reference":  `(message_id)`,
		"absorbs_record":     `(kind, record_id) where sent is null`,
		"absorbs_conversion": `(conversion_id)`,
		"absorbs_constant":   `(aggregate_id, version)`,
		"spares_serial":      `(aggregate_id, n) where sent is null`,
		"spares_own_id":      `("EventId")`,
		"spares_own_folded":  `(lower("EventId")) where sent is null`,
		"spares_random":      `(token)`,
		"spares_version":     `(aggregate_id, aggregate_version)`,
		"spares_dedup":       `(dedup_key) where dedup_key is not null`,
	}
	create := `create table messages (id int primary key); create table box (id uuid primary key, n serial, "EventId" text default '',
		token uuid default gen_random_uuid(),
		aggregate_id text, aggregate_version int, kind text, dedup_key text, message_id int references messages, payload text, sent timestamptz,
		record_id text, conversion_id text, version int default 1)`
	for name, key := range keys {
		create += "; create unique index " + name + " on box " + key
	}
	g := setupGuest(t, create, "FOLLOW=rows", timedMarker)
	g.migrate()
	check := g.findCheck("unique_keys")
	if check.State != "warning" || check.SQL != "" {
		t.Errorf("doctor finds %+v", check)
	}
	for _, text := range []string{check.Found, g.runToEnd(0, "init", "--yes")} {
		for name := range keys {
			if strings.Contains(text, name) != strings.HasPrefix(name, "absorbs") || strings.Contains(text, "box_pkey") {
				t.Errorf("%s or the primary key is misjudged: %s", name, text)
			}
		}
	}
}

// The relay's id is the entity's here, and not the event's own.
func TestPrimaryKeyThatAbsorbsChangesIsNamed(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := setupGuest(t, `create table box (product_id bigint primary key, payload text)`, "AFTER_PUBLISH=delete")
	g.migrate()
	requireWords(t, g.findCheck("unique_keys").Found, "box_pkey", "product_id")
	g.exec(`alter table box alter product_id add generated always as identity`)
	g.requirePassedCheck("unique_keys", "")
}

func TestInitNamesKeyOfBuiltInTable(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setupFresh(t)
	b.migrate()
	b.exec(`create unique index one_per_aggregate on events (aggregate_id) where status = 'pending'`)
	requireWords(t, b.runToEnd(0, "init", "--yes"), "one_per_aggregate")
}
