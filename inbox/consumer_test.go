package inbox

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

func TestOptionsOfConcurrencyAreChecked(t *testing.T) {
	db, err := pgxpool.New(t.Context(), "pool_max_conns=6") // it connects only when it is used
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	for want, c := range map[string]Consumer{
		"":                                {Concurrency: 4, Window: 4},
		"needs 7: raise pool_max_conns":   {Concurrency: 5},
		"the Concurrency is -1":           {Concurrency: -1},
		"at least the Concurrency of 4":   {Concurrency: 4, Window: 3},
		"GiveUpAfter is 60ns: set a dura": {GiveUpAfter: 60},
	} {
		c.Name = "email"
		c.Stream = "EVENTS"
		c.DB = db
		c.Do = func(context.Context, pgx.Tx, Event) error { return nil }
		if err := c.validate(); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}
