package testenv

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// Most tests wait most of the time, so many run at once. But if the cores are busy already, one more only starves the others, until servers
// miss the product's timeouts. So a test begins when the queue for the cores is short.
const (
	alwaysAdmitted  = 4 // tests of one process, so that other programs can't stop it
	runnablePerCore = 4
	longestHold     = time.Minute
)

var (
	admitted      sync.Map // the running tests
	admittedCount atomic.Int32
	admitting     = make(chan struct{}, 1) // held by the test that is next
)

// admit holds a test back while the machine is overloaded. Only its first call waits.
func admit(tb testing.TB) {
	if _, isRunning := admitted.LoadOrStore(tb, true); isRunning || runningTier == defaultTier {
		return
	}
	ctx, cancel := context.WithTimeout(tb.Context(), longestHold)
	defer cancel()
	select {
	case <-ctx.Done():
	case admitting <- struct{}{}:
		defer func() { <-admitting }()
	}
	for isHeld := true; isHeld; {
		isHeld = ctx.Err() == nil && admittedCount.Load() >= alwaysAdmitted && isOverloaded()
	}
	admittedCount.Add(1)
	tb.Cleanup(func() {
		admittedCount.Add(-1)
		admitted.Delete(tb)
	})
}

// isOverloaded watches the number of runnable threads for a moment. It is false on systems other than Linux.
func isOverloaded() bool {
	const samples = 10
	total := 0
	for range samples {
		var load float64
		var runnable int
		text, _ := os.ReadFile("/proc/loadavg")
		if _, err := fmt.Sscanf(string(text), "%f %f %f %d/", &load, &load, &load, &runnable); err != nil {
			return false
		}
		total += runnable
		time.Sleep(25 * time.Millisecond)
	}
	return total > samples*runnablePerCore*runtime.NumCPU()
}
