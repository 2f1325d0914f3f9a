package e2e

import (
	"net/url"
	"testing"
	"time"

	"outbox-relay/internal/test/testenv"
)

// streamFromAfar starts a relay whose round trips to Postgres then take 200 ms.
func (f followed) streamFromAfar() *testenv.Relay {
	f.Helper()
	address, err := url.Parse(f.env["OUTBOX_POSTGRES_URL"])
	f.must(err)
	link := testenv.NewProxy(f, address.Host)
	address.Host = link.Addr()
	r := f.streaming("POSTGRES_URL=" + address.String())
	link.Delay(100 * time.Millisecond)
	return r
}

// Round trips cost Postgres nothing, so they don't make sweeps rarer.
func TestDistantPostgresIsSweptOnTime(t *testing.T) {
	testenv.Full(t)
	f := setupFollowed(t, "time")
	r := f.streamFromAfar()
	f.run(`insert into {} (id, due) select i, 'infinity' from generate_series(1, 4) i`)
	for id := 1; id <= 4; id++ { // the cost is that of the last three sweeps
		f.exec(`update box set due = null where id = $1`, id)
		f.awaitRows(id, "box where sent is not null")
	}
	requireNotLogged(t, r, "sweep is slow")
}
