package e2e

import (
	"testing"

	"outbox-relay/internal/test/testenv"
)

// A busy aggregate holds up no other, and one retry releases all its followers.
func TestFollowersInFlatMemory(t *testing.T) {
	testenv.Full(t)
	testenv.OneVersion(t)
	t.Parallel()
	const followers = 100_000
	h := setupBuiltInHolds(t, "LOG_LEVEL=info")
	r := h.streaming()
	held := h.commit("busy", `'{"Nats-TTL": "1"}'`, 1)
	for range 10 {
		held = append(held, h.commit("busy", "null", followers/10)...)
		h.passOther()
	}
	h.awaitParked(followers + 1)
	h.exec(`update events set headers = null where id = $1`, held[0])
	h.runToEnd(0, "retry", held[0])
	h.requireNext(held)
	h.requirePeakWithinDefaults(r)
}
