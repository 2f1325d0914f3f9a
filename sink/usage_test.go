package sink

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

func TestOnlyATierMultipliesItsLimit(t *testing.T) {
	for used, isFull := range map[uint64]bool{1500: false, 3000: true} {
		tier := jetstream.Tier{Store: used, Limits: jetstream.AccountLimits{MaxStore: 1000, MaxMemory: 1000}}
		tiered := jetstream.AccountInfo{Tiers: map[string]jetstream.Tier{"R3": tier}}
		stream := jetstream.StreamConfig{Replicas: 3}
		if err := checkAccountStorage(tiered, stream); (err != nil) != isFull {
			t.Errorf("a tier with %d bytes: %v", used, err)
		}
		if checkAccountStorage(jetstream.AccountInfo{Tier: tier}, stream) == nil {
			t.Errorf("an account without tiers isn't full with %d bytes", used)
		}
		stream.Storage = jetstream.MemoryStorage
		if checkAccountStorage(tiered, stream) != nil {
			t.Errorf("files of %d bytes fill a stream in memory", used)
		}
	}
}
