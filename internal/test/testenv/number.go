package testenv

import (
	"os"
	"strconv"
	"testing"
)

// Number reads a number that is not negative from the environment: how large a run is, or its seed. It is otherwise
// if the variable is not set.
func Number[T int | uint64](tb testing.TB, name string, otherwise T) T {
	tb.Helper()
	text := os.Getenv(name)
	if text == "" {
		return otherwise
	}
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil || T(n) < 0 {
		tb.Fatalf("%s is %q: it must be a number", name, text)
	}
	return T(n)
}
