package machine

import (
	"os"
	"os/exec"
	"testing"
	"time"
)

// What this process has used is found, and is what it can be.
func TestOwnFigures(t *testing.T) {
	pid := os.Getpid()
	for used := time.Duration(0); used < 10*time.Millisecond; { // however long that takes under load
		var err error
		if used, err = ProcessCPU(pid); err != nil || used > time.Minute {
			t.Fatalf("CPU: %s, %v", used, err)
		}
	}
	time.Sleep(time.Millisecond)
	if n, err := ProcessWakeUps(pid); err != nil || n < 1 {
		t.Errorf("wake-ups: %d, %v", n, err)
	}
	peak, err := Peak.Of(pid)
	if err != nil {
		t.Fatal(err)
	}
	for _, kind := range []Memory{Resident, Private} {
		if n, err := kind.Of(pid); err != nil || n < 1<<16 || n > peak+1<<20 {
			t.Errorf("%s: %d, %v; the peak is %d", kind, n, err, peak)
		}
	}
	if _, err := ProcessCPU(1 << 30); err == nil {
		t.Error("a process that is not there has ProcessCPU time")
	}
}

func TestChildrenCPUCountsAChildThatHasEnded(t *testing.T) {
	before, err := ChildrenCPU(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	child := exec.CommandContext(t.Context(), "sh", "-c", `i=0; while [ $i -lt 50000 ]; do i=$((i + 1)); done`)
	if err := child.Run(); err != nil {
		t.Fatal(err)
	}
	after, err := ChildrenCPU(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}
	// The kernel rounds the user's and the system's time down to hundredths of a second.
	want := child.ProcessState.UserTime() + child.ProcessState.SystemTime()
	if got := after - before; (got - want).Abs() > 20*time.Millisecond {
		t.Errorf("the children's CPU time grew by %s, want %s", got, want)
	}
}
