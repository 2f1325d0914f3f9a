// Package drills restores Postgres and NATS in many ways, with an operator who does only what docs/restoring.md and the output say.
package drills

import (
	"cmp"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"outbox-relay/internal/test/testenv"
)

func TestMain(m *testing.M) { testenv.Main(m) }

// usualDrills run in CI.
const usualDrills = `disk-snapshot,serial,work-queue dump-other-cluster,nats-empty,keep,killed-adopt dump-same-cluster,serial
	pg_upgrade,lagging-mirror,no-backfill before-failover,emit dump-other-cluster,keep,no-backfill,planned,local-time
	switchover,work-queue,emit restart-without-slot,emit point-in-time,unreadable-table`

// DRILLS is "pairs" for all pairs of values, or a list like usualDrills. DRILLS_SEED chooses these scenarios and their details.
// DRILLS_RELEASE names a commit whose relay is to be drilled.
func TestDrills(t *testing.T) {
	testenv.Full(t)
	seed := testenv.Number[uint64](t, "DRILLS_SEED", 1)
	var scenarios []scenario
	for text := range strings.FieldsSeq(cmp.Or(os.Getenv("DRILLS"), usualDrills)) {
		if text == "pairs" {
			scenarios = append(scenarios, coverPairs(seed)...)
		} else {
			scenarios = append(scenarios, parseScenario(t, text))
		}
	}
	outcomes := &tally{counts: map[string]int{}}
	t.Cleanup(func() { t.Logf("DRILLS_SEED=%d: %d drills; events:\n%s", seed, len(scenarios), outcomes) })
	for _, s := range scenarios {
		t.Run(s.String(), func(t *testing.T) {
			t.Parallel()
			d := newDrill(t, s, seed)
			d.install()
			d.liveUntilDisaster()
			d.followManual()
			d.judge(outcomes)
		})
	}
}

func newDrill(t *testing.T, s scenario, seed uint64) *drill {
	binary := testenv.RelayBinary(t)
	if release := os.Getenv("DRILLS_RELEASE"); release != "" {
		binary = testenv.ReleaseBinary(t, release)
	}
	return &drill{T: t, scenario: s, binary: binary, random: rand.New(rand.NewPCG(seed, uint64(crc32.ChecksumIEEE([]byte(s.String())))))}
}
