package recording

import (
	"testing"
	"time"
)

// A row that Postgres refuses to mark must hold up neither the checkpoint nor other tables.
func TestRefusalsNarrowDownAndThenPause(t *testing.T) {
	var f refusals
	now := time.Now()
	for i, step := range []struct {
		refused, wantLimit int
		wantLeftovers      bool
		wantPause          time.Duration
	}{{4096, 512, false, 0}, {20, 8, false, 0}, {8, 8, true, 0}, {8, 8, true, 0}, {8, 0, true, time.Second}, {1, 0, true, 2 * time.Second}} {
		areLeftovers := f.noteRefused("a", step.refused, now)
		isPauseRight := f.heldTables(now.Add(step.wantPause - 1))["a"] == (step.wantPause > 0) && len(f.heldTables(now.Add(step.wantPause))) == 0
		if areLeftovers != step.wantLeftovers || f.limit != step.wantLimit || !isPauseRight {
			t.Fatalf("step %d: leftovers: %t, limit %d, the table is %+v", i, areLeftovers, f.limit, f.tables["a"])
		}
	}
	f.noteWritten("a")
	if held := f.heldTables(now); len(held) > 0 {
		t.Errorf("after a write, the outcomes of %v still become leftovers", held)
	}
}
