package examples

import (
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

// Each table is that of a release's examples, with the statement by which their consumers record an event.
var tablesWithoutSource = map[string]struct{ create, record string }{
	"0.1 to 0.3": {
		`create table inbox (consumer text not null, event_id text not null, handled_at timestamptz not null default now(),
			primary key (consumer, event_id))`,
		`insert into inbox (consumer, event_id) values ('email', $1) on conflict do nothing`},
	"0.4": {
		`create table inbox (consumer text not null, event_id text not null, version text not null default '',
			handled_at timestamptz not null default now(), primary key (consumer, event_id, version))`,
		`insert into inbox (consumer, event_id, version) values ('email', $1, '') on conflict do nothing`},
}

func TestInboxWithoutSourceIsMigrated(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	const source = `/it's/a\b`
	for name, table := range tablesWithoutSource {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := setupWithoutOutbox(t)
			s.exec(table.create)
			s.exec(table.record, "before")
			_, err := s.sql.Exec(s.Context(), s.readExample("../inbox/inbox.sql"))
			if err == nil || !strings.Contains(err.Error(), "add_source.sql") {
				t.Fatalf("the refusal is %v", err)
			}

			s.runScript(s.readExample("../inbox/add_source.sql"), "-v", "source="+source)
			s.installInbox()
			s.exec(table.record, "before")
			s.exec(table.record, "by old code")
			s.require(2, `select count(*) from inbox`)
			for _, id := range []string{"before", "by old code"} {
				if s.claim("inbox_claim", "ce-source: "+source+"\nce-id: "+id) {
					t.Errorf("the inbox has forgotten the event %q", id)
				}
			}
			for _, headers := range []string{"ce-source: /other\nce-id: before", "ce-source: " + source + "\nce-id: before\nOutbox-Version: 2"} {
				if !s.claim("inbox_claim", headers) {
					t.Errorf("the inbox drops the new event %q", headers)
				}
			}
		})
	}
}
