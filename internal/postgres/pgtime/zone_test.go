package pgtime_test

import (
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/outbox/mapping"
	"outbox-relay/internal/postgres"
	"outbox-relay/internal/postgres/pgtime"
	"outbox-relay/internal/test/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// Go and Postgres agree on each half hour of a year, also on those that the clocks show twice or never.
func TestLocalTimesAreThoseOfPostgres(t *testing.T) {
	conn, err := pgx.Connect(t.Context(), testenv.Database(t, testenv.Postgres(t)))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	if err := postgres.ApplyOutputSettings(t.Context(), conn); err != nil {
		t.Fatal(err)
	}
	for name, repeated := range map[string]int{"America/Los_Angeles": 2, "Europe/Dublin": 2, "Australia/Lord_Howe": 1, "Pacific/Auckland": 2,
		"Antarctica/Troll": 4, "Asia/Kathmandu": 0, "Etc/GMT+5": 0} {
		zone, err := pgtime.LoadZone(name)
		if err != nil {
			t.Fatal(err)
		}
		table := mapping.Table{Columns: event.Columns{AsIs: true, DueAt: "t", Zone: zone}, Types: map[string]string{"t": mapping.Timestamp}}
		var local, want, due string
		var earlier int
		rows, _ := conn.Query(t.Context(), `select t::text, (t at time zone $1::text)::text, (`+table.DueTime()+`)::text
			from generate_series(timestamp '2020-01-01 00:00:00.25', '2021-01-01', '30 min') e(t)`, name)
		tag, err := pgx.ForEachRow(rows, []any{&local, &want, &due}, func() error {
			if got := string(pgtime.ToUTC([]byte(local), zone)); got != want {
				t.Errorf("%s in %s is %s, want %s", local, name, got, want)
			}
			if got := string(pgtime.ToFirstUTC([]byte(local), zone)); got != due || due > want {
				t.Errorf("%s in %s is due at %s, and in SQL at %s", local, name, got, due)
			}
			if due < want {
				earlier++
			}
			return nil
		})
		if err != nil || tag.RowsAffected() == 0 {
			t.Fatal(tag, err)
		}
		if earlier != repeated {
			t.Errorf("%d times in %s are due earlier than Postgres reads them, want %d", earlier, name, repeated)
		}
	}
}
