package machine

import (
	"os"
	"strings"
)

// ClearRelayEnv unsets the relay's variables. A TestMain calls it first.
func ClearRelayEnv() {
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "OUTBOX_") {
			_ = os.Unsetenv(name) // it fails only for an invalid name
		}
	}
}
