package checkpoint

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"outbox-relay/internal/event"
	"outbox-relay/internal/test/testenv"
)

// Postgres takes every event that is kept whole, whatever its payload and headers are: otherwise no relay could get past it.
func TestPostgresTakesWhatIsKept(t *testing.T) {
	t.Parallel()
	conn, err := pgx.Connect(t.Context(), testenv.Database(t, testenv.Postgres(t)))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(t.Context())
	for _, c := range []struct{ value, want string }{
		{`{"n": [1.50, null, "é\u0001"]}`, `{"n": [1.50, null, "é\u0001"]}`},
		{`7`, `7`},
		{"[1e5, \"�\"]", "[100000, \"�\"]"},
		{`{"a":`, `"{\"a\":"`},
		{`"\u0000"`, `"\"\\u0000\""`},
		{`"\ud800"`, `"\"\\ud800\""`},
		{`1e400000`, `"1e400000"`},
		{"\x00\x01", `"\\x0001"`},
		{"\xff", `"\\xff"`},
		{strings.Repeat("9", 200_000), `"` + strings.Repeat("9", 200_000) + `"`},
	} {
		var kept strings.Builder
		err := writeKeptEvent(&kept, &event.Event{Payload: []byte(c.value), Headers: []byte(c.value)}, event.Columns{})
		if err != nil {
			t.Fatal(err)
		}
		for _, column := range []string{"payload", "headers"} {
			var got string
			if err := conn.QueryRow(t.Context(), `select $1::text::jsonb ->> $2 is not null, $1::text::jsonb -> $2`, kept.String(), column).Scan(new(bool), &got); err != nil || got != c.want {
				t.Errorf("%s %.40q is kept as %.80s (%v)", column, c.value, got, err)
			}
		}
	}
}
