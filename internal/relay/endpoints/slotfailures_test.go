package endpoints

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"outbox-relay/internal/event"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/replication"
)

// A story lists how readings end, each as error@place. A "!" follows those that are judged permanent.
func TestSlotFailures(t *testing.T) {
	failWalsender := func(cause pgconn.PgError) error { return fmt.Errorf("%w: %w", replication.ErrWalsender, &cause) }
	errs := map[string]error{
		"value":       failWalsender(pgconn.PgError{Code: "XX000", File: "mcxt.c"}),
		"toast":       failWalsender(pgconn.PgError{Code: "XX001", File: "toast_compression.c"}),
		"wal":         failWalsender(pgconn.PgError{Code: "XX001", File: "xlogutils.c"}),
		"publication": failWalsender(pgconn.PgError{Code: "42704", Routine: "get_publication_oid"}),
		"query":       &pgconn.PgError{Code: "22000"},
		"cut":         io.EOF,
	}
	places := map[string]SlotPlace{
		"between": {Position: event.Position{Commit: 8}},
		"1":       {Position: event.Position{Commit: 16, Ordinal: 1}, InTransaction: true},
		"2":       {Position: event.Position{Commit: 16, Ordinal: 2}, InTransaction: true},
	}
	for _, story := range []string{
		"value@1 value@1 value@1 value@1!",
		"toast@1 toast@1 toast@1 toast@1!",
		"publication@between publication@between publication@between publication@between!",
		"value@1 value@1 cut@between value@1 value@1!",
		"value@1 value@1 value@1 cut@2 value@1",
		"value@1 value@2 value@1 value@2 value@1",
		"value@1 value@1 value@1 publication@1",
		"value@between value@between value@between value@between value@between",
		"wal@1 wal@1 wal@1 wal@1 wal@1",
		"query@1 query@1 query@1 query@1 query@1",
	} {
		var failures SlotFailures
		for i, step := range strings.Fields(story) {
			step, want := strings.CutSuffix(step, "!")
			name, place, _ := strings.Cut(step, "@")
			isPermanent := IsPermanent(failures.Judge(places[place], errs[name]), errclass.WalsenderFailed)
			if stopsReaders := failures.Check(places[place]) != nil; isPermanent != want || stopsReaders != want {
				t.Errorf("%s: reading %d is permanent: %t, and stops later readers: %t", story, i+1, isPermanent, stopsReaders)
			}
		}
	}
}
