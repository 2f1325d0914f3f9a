package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

// The environment has the quotes of an env file, as after `docker run --env-file`.
func TestQuotedValuesLoseTheirQuotes(t *testing.T) {
	testenv.Full(t)
	t.Parallel()
	b := setup(t)
	var ids []string
	for range 2 { // the second start finds the first one's checkpoint
		r := b.streaming(`STREAM="EVENTS"`, `SOURCE='/shop'`)
		ids = append(ids, b.insert(1)...)
		if source := b.requireStream(ids)[len(ids)-1].Header.Get("ce-source"); source != "/shop" {
			t.Errorf("the source is %s", source)
		}
		requireLeaves(t, r)
	}
}

func TestQuotesThatAnEarlierReleaseKeptAreNotDropped(t *testing.T) {
	testenv.CI(t)
	t.Parallel()
	for _, c := range []struct{ name, given, remedy string }{
		{"source", `SOURCE='/shop'`, `SOURCE="'/shop'"`},
		{"stream", `STREAM="EVENTS"`, `STREAM='"EVENTS"'`},
		{"publication", `PUBLICATION="events"`, `PUBLICATION='"events"'`},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			binary := testenv.ReleaseBinary(t, testenv.Commit120)
			b := setupEmpty(t, testenv.Postgres(t), testenv.NATSOptions{})
			b.env = b.with("NATS_USER=", "NATS_PASSWORD=") // the relay's user may create no other stream than EVENTS
			requireEnd(t, testenv.StartBinary(t, binary, b.with(c.given), "migrate"), 0)
			old := testenv.StartBinary(t, binary, b.with(c.given))
			old.WaitLog("msg=streaming")
			requireLeaves(t, old)
			if c.name == "publication" {
				requireEnd(t, testenv.StartRelay(t, b.with(c.given), "migrate"), 1, "OUTBOX_"+c.remedy)
			}
			requireEnd(t, testenv.StartRelay(t, b.with(c.remedy), "migrate"), 0)

			requireEnd(t, testenv.StartRelay(t, b.with(c.given)), 1, "OUTBOX_"+c.remedy)
			r := testenv.StartRelay(t, b.with(c.remedy))
			r.WaitLog("msg=streaming")
			b.insert(1)
			requireEnd(t, testenv.StartRelay(t, b.with(c.remedy), "wait"), 0)
			requireLeaves(t, r)
			requireEnd(t, testenv.StartRelay(t, b.with(c.given)), 1, "OUTBOX_"+c.remedy)
		})
	}
}
