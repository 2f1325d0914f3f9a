package outbox_test

import (
	"errors"
	"fmt"
	"testing"

	"outbox-relay/internal/outbox"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

// The server can crash between the creation of the slot and the reading of what it does not bring.
func TestSnapshotIsGone(t *testing.T) {
	t.Parallel()
	b := setup(t)
	creator := b.connect()
	var exported string
	_, err := creator.Exec(t.Context(), `begin isolation level repeatable read`)
	b.must(err)
	b.must(creator.QueryRow(t.Context(), `select pg_export_snapshot()`).Scan(&exported))
	_, err = creator.Exec(t.Context(), `rollback`) // what the end of a session does later
	b.must(err)
	backlog, err := b.table.OpenBacklog(t.Context(), b.relay)
	b.must(err)
	if err := backlog.Take(t.Context(), exported); !errors.Is(err, outbox.ErrSnapshotGone) {
		t.Error(err)
	}
}

// A snapshot from before a table was rewritten sees none of its rows.
func TestBacklogOfARewrittenTable(t *testing.T) {
	testenv.NotShort(t)
	t.Parallel()
	for _, partitioned := range []bool{false, true} {
		t.Run(fmt.Sprint(partitioned), func(t *testing.T) {
			t.Parallel()
			b := setupFresh(t)
			if partitioned {
				b.exec(`create table whole (like events including defaults) partition by range (created_at)`)
				b.exec(`alter table whole attach partition events default`)
				b.table.Name = "whole"
			}
			ids := b.insert(3)
			creator := b.connect()
			_, err := creator.Exec(t.Context(), `begin isolation level repeatable read`)
			b.must(err)
			for _, rewrite := range []bool{false, true} {
				exported, err := postgres.Value[string](t.Context(), creator, `select pg_export_snapshot()`)
				b.must(err)
				backlog, err := b.table.OpenBacklog(t.Context(), b.connect())
				b.must(err)
				b.must(backlog.Take(t.Context(), exported))
				if rewrite {
					b.exec(`vacuum full events`)
				}
				got, err := backlog.Next(t.Context(), 10)
				if rewrite && !errors.Is(err, outbox.ErrRewritten) || !rewrite && (err != nil || len(got) != len(ids)) {
					t.Errorf("rewritten: %t, got %v, %v", rewrite, got, err)
				}
				backlog.Close()
			}
		})
	}
}
