package postgres_test

import (
	"fmt"
	"testing"

	"outbox-relay/internal/postgres"
	"outbox-relay/internal/test/testenv"
)

func TestMayBeAmongMissesNoValue(t *testing.T) {
	t.Parallel()
	conn := connectAndRun(t, testenv.Database(t, testenv.Postgres(t)))
	for size, want := range map[int]int{0: 0, 999: 999, 1000: 3000, 2000: 3000} {
		condition := postgres.MayBeAmong("n", fmt.Sprintf("select generate_series(1, %d)", size))
		got, err := postgres.Value[int](t.Context(), conn, `select count(*) from generate_series(1, 3000) n where `+condition)
		if err != nil || got != want {
			t.Errorf("among %d values: %d rows, %v, want %d", size, got, err, want)
		}
	}
}
