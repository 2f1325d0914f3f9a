// Package cleanenv keeps the relay's variables in a developer's shell from changing the results of tests.
package cleanenv

import (
	"os"
	"strings"
)

// Clear unsets the relay's variables. A TestMain calls it first.
func Clear() {
	for _, entry := range os.Environ() {
		if name, _, _ := strings.Cut(entry, "="); strings.HasPrefix(name, "OUTBOX_") {
			_ = os.Unsetenv(name) // it fails only for an invalid name
		}
	}
}
