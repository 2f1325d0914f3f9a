package cli

import (
	"testing"

	"outbox-relay/internal/test/testenv/machine"
)

func TestMain(m *testing.M) {
	machine.ClearRelayEnv()
	m.Run()
}
