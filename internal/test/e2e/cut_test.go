package e2e

import (
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// No text of a row makes a reason or the list of failures long, and the ids stay whole.
func TestRowTextIsCut(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	g := setupGuest(t, `create table box (id text primary key, kind text, meta jsonb, payload text, sent timestamptz);
		create function refuse() returns trigger language plpgsql as 'begin raise ''no %'', new.payload; end';
		create trigger refuse before update on box for each row execute function refuse()`, "COLUMN_HEADERS=meta", "COLUMN_EVENT_TYPE=kind", "COLUMN_PUBLISHED_AT=sent")
	g.migrate()
	testenv.StartRelay(t, g.env).WaitLog("msg=streaming")
	long := strings.Repeat("x", 50_000)
	id := strings.Repeat("i", 300)
	g.exec(`insert into box values ($2, $1, jsonb_build_object('Nats-' || $1, 'v'), ''), ('name', $1, jsonb_build_object(' ' || $1, 'v'), ''),
		('value', $1, jsonb_build_object($1, e'\n'), ''), ('refused', '', null, $1)`, long, id)
	g.awaitRows(3, "outbox_relay.outbox_relay_failures")
	g.awaitRows(1, "outbox_relay.outbox_relay_leftovers where refused is not null")
	if n := g.count(`select max(length(failed_reasons[1])) from outbox_relay.outbox_relay_failures`); n > 400 {
		t.Errorf("a reason has %d characters", n)
	}
	if n := g.count(`select length(refused) from outbox_relay.outbox_relay_leftovers`); n > 400 {
		t.Errorf("a refusal has %d characters", n)
	}

	// An older release has stored its reasons whole.
	g.exec(`update outbox_relay.outbox_relay_failures set failed_reasons = array[$1] where id = 'name'`, long)
	g.exec(`update outbox_relay.outbox_relay_leftovers set refused = $1`, long)
	if out := g.expect(0, `"`+id+`"`, "status --json"); strings.Contains(out, long[:2001]) || !strings.Contains(out, "is reserved") {
		t.Errorf("status prints %d bytes: %.3000s", len(out), out)
	}
}
