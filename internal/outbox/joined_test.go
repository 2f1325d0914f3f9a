package outbox_test

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/test/testenv"
	"outbox-relay/migrations"
)

// What is wrong with a further table is said of that table.
func TestFaultOfAnotherTable(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for sql, want := range map[string]string{
		``: ``,
		`create rule hidden as on update to other.events do instead nothing`: `table "other"."events" has rule "hidden"`,
		`alter table other.events drop column payload cascade`:               `table "other"."events" has no column payload`,
		`alter publication outbox_relay drop table other.events; drop trigger check_outbox_insert on other.events;
			drop trigger check_outbox_delete on other.events;
			alter table other.events alter id type varchar`: `column "id" of table "other"."events" is of type character varying`,
		`drop table other.outbox_relay_secret`:                                                       `table "other"."outbox_relay_secret" does not exist`,
		`alter publication outbox_relay drop table other.events`:                                     `does not contain table "other"."events"`,
		`create or replace function other.outbox_retry(variadic ids text[]) returns bigint return 1`: `function "other"."outbox_retry"(text[]) was made by an earlier release`,
		`alter publication outbox_relay set (publish_via_partition_root = false)`:                    `does not publish partitions under their root`,
	} {
		t.Run(want, func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			b.exec(`create schema other`)
			config, err := pgx.ParseConfig(b.url)
			b.must(err)
			b.must(migrations.Up(t.Context(), config, migrations.Target{Schema: "other", Table: "events", Publication: "outbox_relay"}, slog.New(slog.DiscardHandler)))
			b.exec(sql)
			b.table.More = []outbox.Pattern{{Schema: "other", Name: "events"}}
			table, _, err := b.table.Join(t.Context(), b.relay)
			if err == nil {
				table, err = table.Inspect(t.Context(), b.relay)
			}
			if err == nil {
				err = table.CheckPublication(t.Context(), b.relay)
			}
			if want == "" {
				b.must(err)
			} else if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
		})
	}
}

// Postgres has no room for the locks of all tables and partitions, so a backlog holds those of one table at a time.
func TestBacklogLocksOneTable(t *testing.T) {
	t.Parallel()
	b := setupFresh(t)
	b.exec(`create table orders as select 'a' as id, 'pending' as status, 0 as retried_attempts`)
	b.table.More = []outbox.Pattern{{Schema: "public", Name: "orders"}}
	table, _, err := b.table.Join(t.Context(), b.relay)
	b.must(err)
	backlog, err := table.OpenBacklog(t.Context(), b.connect())
	b.must(err)
	defer backlog.Close()
	ids, err := backlog.Next(t.Context(), 10)
	b.must(err)
	holders, err := table.UsedBy(t.Context(), b.relay)
	if err != nil || len(ids) != 1 || len(holders) > 0 {
		t.Errorf("after reading %q, the first table is locked by %q: %v", ids, holders, err)
	}
}
