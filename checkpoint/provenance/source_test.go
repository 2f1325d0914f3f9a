package provenance

import (
	"fmt"
	"testing"
	"time"
)

func TestChooseEarlierSource(t *testing.T) {
	started := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	here := Place{Database: "7 100", DatabaseOID: 5, Timeline: 1, Started: started}
	type edit = func(*sourceCheckpoint)
	// checkpoint returns that of a relay that has run here, after the edits.
	checkpoint := func(slot string, edits ...edit) sourceCheckpoint {
		c := sourceCheckpoint{slot: slot, isFromThisCluster: true, timeline: 1, updatedAt: started.Add(time.Hour), present: here,
			facts: Facts{Database: here.Database, DatabaseOID: here.DatabaseOID, Tables: []Table{{}}, SourceNames: &SourceNames{"first", slot}}}
		for _, edit := range edits {
			edit(&c)
		}
		return c
	}
	dumped := func(c *sourceCheckpoint) { c.facts.Database = "7 99" }
	fromTemplate := func(c *sourceCheckpoint) { c.facts.DatabaseOID = 4 }
	fromOtherCluster := func(c *sourceCheckpoint) {
		c.facts.Database = "6 100"
		c.isFromThisCluster = false
	}
	restarted := func(c *sourceCheckpoint) { c.present.Started = started.Add(2 * time.Hour) }
	promoted := func(c *sourceCheckpoint) { c.present.Timeline = 2 }
	adopted := func(c *sourceCheckpoint) { c.facts.MovedTo = new(c.present) }
	awaitsStart := func(c *sourceCheckpoint) { c.facts.Adopted = &Adopted{AwaitsStart: true} }
	copiedAgain := func(c *sourceCheckpoint) { c.present.DatabaseOID = 6 }
	withoutNames := func(c *sourceCheckpoint) { c.facts.SourceNames = nil }
	justCreated := func(c *sourceCheckpoint) { c.facts = Facts{} }

	type checkpoints = []sourceCheckpoint
	for name, c := range map[string]struct {
		checkpoints checkpoints
		want        string
	}{
		"first start":                       {nil, "none"},
		"rename":                            {checkpoints{checkpoint("own")}, "first/own"},
		"failover":                          {checkpoints{checkpoint("own", restarted, promoted)}, "first/own"},
		"dump":                              {checkpoints{checkpoint("own", dumped)}, "first/own, in doubt"},
		"template":                          {checkpoints{checkpoint("own", fromTemplate)}, "first/own, in doubt"},
		"adopt, and a restart":              {checkpoints{checkpoint("own", dumped, adopted, restarted)}, "first/own"},
		"adopt, and another copy":           {checkpoints{checkpoint("own", dumped, adopted, awaitsStart, copiedAgain)}, "first/own, in doubt"},
		"adopt of 1.3.0":                    {checkpoints{checkpoint("own", dumped, awaitsStart)}, "first/own"},
		"adopt of 1.3.0 in another cluster": {checkpoints{checkpoint("own", fromOtherCluster, awaitsStart)}, "first/own, in doubt"},
		"upgrade from 1.2.0":                {checkpoints{checkpoint("own", withoutNames), checkpoint("old", dumped)}, "none"},
		"new slot":                          {checkpoints{checkpoint("old")}, "first/old"},
		"new slot after 1.2.0":              {checkpoints{checkpoint("old", withoutNames)}, "today/old"},
		"new slot, second attempt":          {checkpoints{checkpoint("own", justCreated), checkpoint("old", dumped)}, "first/old, in doubt"},
		"new slot in another cluster":       {checkpoints{checkpoint("old", fromOtherCluster)}, "first/old, in doubt"},
		"new slot on a snapshot":            {checkpoints{checkpoint("old", restarted)}, "first/old, in doubt"},
		"new slot on a promoted standby":    {checkpoints{checkpoint("old", promoted)}, "first/old, in doubt"},
		"new slot after adopt":              {checkpoints{checkpoint("old", fromOtherCluster, restarted, adopted)}, "first/old"},
		"new slot, snapshot after adopt":    {checkpoints{checkpoint("old", dumped, adopted, restarted)}, "first/old, in doubt"},
	} {
		got := "none"
		if earlier := chooseEarlierSource(c.checkpoints, "own", SourceNames{"today", "own"}); earlier != nil {
			got = fmt.Sprint(earlier.Names.Database, "/", earlier.Names.Slot)
			if earlier.MayBeCopy {
				got += ", in doubt"
			}
		}
		if got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
