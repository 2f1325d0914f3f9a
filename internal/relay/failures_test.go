package relay

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/nats-io/nats.go/jetstream"

	"outbox-relay/internal/fault"
	"outbox-relay/internal/relay/errclass"
	"outbox-relay/replication"
	"outbox-relay/sink"
)

func TestUnexpectedErrorIsFatalOnlyAtTheFirstStart(t *testing.T) {
	for _, code := range []string{"XX000", "55000", "42703", "42704", "42501", "ZZ999"} {
		err := fmt.Errorf("record: %w", postgresError(code))
		spare := &Relay{}
		if !spare.isFatal(err) {
			t.Errorf("%s isn't fatal at the first start", code)
		}
		spare.takeover.succeeded.Store(true)
		if spare.isFatal(err) {
			t.Errorf("%s is fatal for a spare that was ready", code)
		}
		if !spare.isFatal(&fault.Error{What: "a check has found the cause", Cause: err}) {
			t.Errorf("%s isn't fatal although its cause is established", code)
		}
	}
}

// Each case repeats its sessions for ten minutes.
func TestLimitRetries(t *testing.T) {
	unexpected := sessionEnd{err: postgresError("XX000"), lasted: 10 * time.Second}
	outage := sessionEnd{err: io.EOF, lasted: 10 * time.Second}
	for name, c := range map[string]struct {
		sessions []sessionEnd
		fatalAt  time.Duration
	}{
		"without progress":        {[]sessionEnd{unexpected}, 130 * time.Second},
		"by turns with a spare":   {[]sessionEnd{unexpected, {err: errclass.ErrSlotFree, lasted: 10 * time.Second}}, 130 * time.Second},
		"a missing stream":        {[]sessionEnd{{err: errors.Join(sink.ErrStream, sink.ErrNoStream), lasted: 10 * time.Second}}, 130 * time.Second},
		"an unknown code of NATS": {[]sessionEnd{{err: errors.Join(sink.ErrStream, &jetstream.APIError{}), lasted: 10 * time.Second}}, 130 * time.Second},
		"an unfit stream":         {[]sessionEnd{{err: sink.ErrStream, lasted: 10 * time.Second}}, 10 * time.Second},
		"no leader":               {[]sessionEnd{{err: sink.ErrNoLeader, lasted: 10 * time.Second}}, 0},
		"with progress":           {[]sessionEnd{unexpected, {err: unexpected.err, lasted: time.Second, hasAdvanced: true}}, 0},
		"now and then":            {[]sessionEnd{{err: unexpected.err, lasted: 90 * time.Second}}, 0},
		"around a time as spare":  {[]sessionEnd{unexpected, {err: errclass.ErrSlotFree, lasted: 3 * time.Minute}}, 0},
		"an outage":               {[]sessionEnd{outage}, 0},
		"around outages":          {[]sessionEnd{unexpected, outage}, 0},
		"a rotated password":      {[]sessionEnd{{err: postgresError("28P01"), lasted: time.Second}}, 0},
	} {
		r := &Relay{}
		r.past.Streamed = true
		var elapsed, fatalAt time.Duration
		for i := 0; elapsed < 10*time.Minute && fatalAt == 0; i++ {
			end := c.sessions[i%len(c.sessions)]
			elapsed += end.lasted
			end.at = time.Unix(0, 0).Add(elapsed)
			if r.isFatal(r.limitRetries(end)) {
				fatalAt = elapsed
			}
		}
		if fatalAt != c.fatalAt {
			t.Errorf("%s: fatal after %s, want %s", name, fatalAt, c.fatalAt)
		}
	}
}

func TestOldMinorVersionIsToBeUpdatedFirst(t *testing.T) {
	err := fmt.Errorf("%w: %w", replication.ErrWalsender, &pgconn.PgError{Code: "XX000", File: "mcxt.c"})
	for version, sound := range map[int]string{150002: "15.14", 150013: "15.14", 160009: "16.10", 170005: "17.6", 150014: "", 160010: "", 170006: "", 180000: ""} {
		r := &Relay{}
		r.server.Version = version
		want := "if this lasts, update Postgres"
		if sound != "" {
			want = "update Postgres to " + sound
		}
		if got := fault.Of(r.server.ExplainWalsender(err)).Remedy; !strings.HasPrefix(got, want) {
			t.Errorf("%d: the advice is %q, want %q", version, got, want)
		}
	}
}
