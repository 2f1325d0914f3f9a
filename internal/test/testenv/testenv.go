// Package testenv gives tests real parts: a Postgres cluster and databases in
// it, embedded NATS servers, a proxy that breaks connections between them, and
// the relay's binary as a child process. What a test asks for, Cleanup takes
// away; what the tests of a binary share, Main does.
package testenv

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strconv"
	"testing"
	"time"

	"go.uber.org/goleak"

	"outbox-relay/internal/test/testenv/machine"
)

// leakTimeout is how long goroutines that are about to end may take.
const leakTimeout = 10 * time.Second

// parallelTests is the default of -parallel on any number of cores. The tests mostly wait for servers,
// and share the connections and slots of one Postgres.
const parallelTests = 8

// Main is the TestMain of a package that uses testenv. It runs the tests, takes
// away what they shared, fails if a goroutine is left, and exits.
func Main(m *testing.M) { os.Exit(run(m)) }

func run(m *testing.M) int {
	machine.ClearRelayEnv()
	// m.Run parses the command line afterwards, so an explicit -parallel wins.
	if err := flag.Set("test.parallel", strconv.Itoa(parallelTests)); err != nil {
		fmt.Fprintln(os.Stderr, "testenv:", err)
		return 1
	}
	code := m.Run()
	err := errors.Join(clusters.close(), os.RemoveAll(privateFolder.path))
	if code == 0 {
		err = errors.Join(err, findLeaks())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "testenv:", err)
		return max(code, 1)
	}
	return code
}

// writeAttribute adds an attribute to the test's events in `go test -json`. The output of -v, which people read, gets none.
func writeAttribute(tb testing.TB, key, value string) {
	if flag.Lookup("test.v").Value.String() == "test2json" {
		tb.Attr(key, value)
	}
}

func findLeaks() error {
	deadline := time.Now().Add(leakTimeout)
	for {
		err := goleak.Find() // itself waits half a second
		if err == nil || time.Now().After(deadline) {
			return err
		}
	}
}
