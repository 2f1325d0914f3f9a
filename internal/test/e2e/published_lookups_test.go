package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

// countRecordSearches returns the scans of the leftovers and the failures. A session reports its scans at the latest when it ends.
func (b *bundle) countRecordSearches() int {
	b.Helper()
	testenv.Eventually(b, "the end of the other sessions", func() bool {
		return b.count(`select count(*) from pg_stat_activity where datname = current_database() and application_name like 'outbox-relay%'`) == 0
	})
	return b.count(`select sum(seq_scan + idx_scan)::bigint from pg_stat_user_tables where relname in ('outbox_relay_leftovers', 'outbox_relay_failures')`)
}

func TestPublishedRowsAreNotLookedUp(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	const rows = 5000
	for _, follow := range []string{"inserts", "rows"} {
		t.Run(follow, func(t *testing.T) {
			t.Parallel()
			b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
			b.exec(`create table box (id bigserial primary key, payload jsonb, status text not null default 'NEW', sent_at timestamptz)`)
			b.env = b.asRelay(b.with("TABLE=box", "TABLE_LAYOUT=as-is", "FOLLOW="+follow, "COLUMN_PAYLOAD=payload", "COLUMN_STATUS=status",
				"COLUMN_PUBLISHED_AT=sent_at", "STATUS_PENDING=NEW", "STATUS_PUBLISHED=SENT", "SUBJECT=events.box"))
			b.exec(`insert into box (payload, status, sent_at) select '1', 'SENT', now() - interval '30 days' from generate_series(1, $1)`, rows)
			b.runToEnd(0, "migrate")
			b.exec(`insert into box (id, payload) values (0, '1');
				insert into outbox_relay.outbox_relay_failures (outbox, id, status, retried_attempts) values ('box', '-1', 'pending', 1)`)
			b.exec(`analyze box`)
			requireFewSearches := func(what string, do func(), settings ...string) {
				before := b.countRecordSearches()
				r := b.streaming(settings...)
				do()
				requireLeaves(t, r)
				searches := b.countRecordSearches() - before
				t.Logf("%s: %d searches", what, searches)
				if searches > rows/10 {
					t.Errorf("that is too many for %d published rows", rows)
				}
			}
			for _, command := range []string{"wait", "status", "doctor", "verify"} {
				requireFewSearches(command, func() { b.runToEnd(0, command) })
			}
			requireFewSearches("retention", func() {
				testenv.Eventually(t, "the removal of the old rows", func() bool { return b.count(`select count(*) from box`) == 1 })
			}, "RETENTION=24h")
		})
	}
}
