package pgtime_test

import (
	"testing"

	"github.com/jackc/pgx/v5"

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
	for _, name := range []string{"America/Los_Angeles", "Europe/Dublin", "Australia/Lord_Howe", "Pacific/Auckland", "Asia/Kathmandu", "Etc/GMT+5"} {
		zone, err := pgtime.LoadZone(name)
		if err != nil {
			t.Fatal(err)
		}
		var local, want string
		rows, _ := conn.Query(t.Context(), `select t::text, (t at time zone $1::text)::text from generate_series(timestamp '2020-01-01 00:00:00.25', '2021-01-01', '30 min') t`, name)
		tag, err := pgx.ForEachRow(rows, []any{&local, &want}, func() error {
			if got := string(pgtime.ToUTC([]byte(local), zone)); got != want {
				t.Errorf("%s in %s is %s, want %s", local, name, got, want)
			}
			return nil
		})
		if err != nil || tag.RowsAffected() == 0 {
			t.Fatal(tag, err)
		}
	}
}
