package postgres_test

import (
	"errors"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

func TestReadsTogetherStayApart(t *testing.T) {
	conn := connectAndRun(t, testenv.Database(t, testenv.Postgres(t)), `create table box as select 'row' as name`)
	type read struct{ sql, want string }
	reads := []read{
		{`select name from box, set_config('enable_sort', 'off', true)`, "row"},
		{`select count(*)::text from pg_locks where pid = pg_backend_pid() and relation = 'box'::regclass`, "0"},
		{`select current_setting('enable_sort')`, "on"},
		{`select (1 / (length(name) - 3))::text from box`, "failed"},
		{`select name from missing`, "failed"},
		{`select 'refused by its callback'`, "failed"},
		{`select 'last'`, "last"},
	}
	for range reads {
		calls := 0
		postgres.ReadTogether(t.Context(), conn, reads, func(r read, send postgres.Send) {
			for range 2 {
				calls++
				if got := sendForText(send, r.sql); got != r.want {
					t.Errorf("%s: got %q, want %q", r.sql, got, r.want)
				}
			}
		})
		if status := conn.PgConn().TxStatus(); status != 'I' || calls != 2*len(reads) {
			t.Fatalf("%d batches were sent, and the connection's status is %c", calls, status)
		}
		reads = slices.Concat(reads[1:], reads[:1])
	}
}

// sendForText returns the query's value once for each run of its callback, or "failed".
func sendForText(send postgres.Send, sql string) (text string) {
	var batch pgx.Batch
	batch.Queue(sql).QueryRow(func(row pgx.Row) error {
		var value string
		err := row.Scan(&value)
		text += value
		if value == "refused by its callback" {
			return errors.New(value)
		}
		return err
	})
	if send(&batch) != nil {
		return "failed"
	}
	return text
}
