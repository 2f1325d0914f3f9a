package config

import (
	"testing"

	"outbox-relay/internal/testenv/cleanenv"
)

func TestMain(m *testing.M) {
	cleanenv.Clear()
	m.Run()
}
