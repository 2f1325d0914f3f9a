package testenv

import (
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"
)

// This file records the CPU time of each test, as attributes named cpu in the output of `go test -json`. .ci/report adds them up.
// A test is charged for the servers and programs that it gets from this package, and for a share of the test process.

// chargeCPU adds to the CPU time of a test.
func chargeCPU(tb testing.TB, used time.Duration) {
	writeAttribute(tb, "cpu", strconv.FormatFloat(used.Seconds(), 'f', 3, 64))
}

// testProcessCPU divides the CPU time of this process, which includes the embedded NATS servers.
var testProcessCPU = newCPUShares(func() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // it fails only for invalid arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
})

// cpuShares divides the CPU time of a process evenly among the tests that use it at the same time.
type cpuShares struct {
	// readTotal returns the CPU time of the process since its start.
	readTotal func() time.Duration

	mu sync.Mutex
	// lastTotal is the previous result of readTotal.
	lastTotal time.Duration
	// shares has the CPU time of each running test so far, by the test's name.
	shares map[string]time.Duration
}

func newCPUShares(readTotal func() time.Duration) *cpuShares {
	return &cpuShares{readTotal: readTotal, shares: map[string]time.Duration{}}
}

// include gives the test a share from now until it ends, and then charges it. A second call does nothing.
func (c *cpuShares) include(tb testing.TB) {
	c.mu.Lock()
	defer c.mu.Unlock()
	test := tb.Name()
	if _, isIncluded := c.shares[test]; isIncluded {
		return
	}
	c.updateShares()
	c.shares[test] = 0
	tb.Cleanup(func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.updateShares()
		chargeCPU(tb, c.shares[test])
		delete(c.shares, test)
	})
}

// updateShares divides the time that was used since its last call. The caller holds mu.
func (c *cpuShares) updateShares() {
	total := c.readTotal()
	for test := range c.shares {
		c.shares[test] += (total - c.lastTotal) / time.Duration(len(c.shares))
	}
	c.lastTotal = total
}
