package startup

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	"outbox-relay/checkpoint/record"
	"outbox-relay/checkpoint/tableset"
	"outbox-relay/internal/outbox"
	"outbox-relay/internal/recovery"
)

func TestDecideBacklog(t *testing.T) {
	const creating, backfilling, streaming = record.Creating, record.Backfilling, record.Streaming
	for name, c := range map[string]struct {
		facts backlogFacts
		want  backlogPlan
	}{
		"streaming":                     {backlogFacts{storedPhase: streaming, phase: streaming, due: []uint32{7}}, backlogPlan{source: noBacklog}},
		"a new slot":                    {backlogFacts{storedPhase: creating, phase: backfilling, hasSnapshot: true, due: []uint32{7}}, backlogPlan{source: slotSnapshot}},
		"another relay has begun since": {backlogFacts{storedPhase: backfilling, phase: backfilling, hasSnapshot: true, isSnapshotStale: true, isListed: true}, backlogPlan{source: storedList}},
		"the publication changed since": {backlogFacts{storedPhase: creating, phase: backfilling, hasSnapshot: true, hasMissed: true}, backlogPlan{source: newSnapshot}},
		"a crash after the slot":        {backlogFacts{storedPhase: creating, phase: backfilling, unfinished: []uint32{7}}, backlogPlan{source: newSnapshot}},
		"a table joins":                 {backlogFacts{storedPhase: streaming, phase: backfilling, needsMore: true, due: []uint32{7}, unfinished: []uint32{5}}, backlogPlan{newSnapshot, []uint32{7}}},
		"it joins, and rows are missed": {backlogFacts{storedPhase: streaming, phase: backfilling, hasMissed: true, needsMore: true, due: []uint32{7}}, backlogPlan{source: newSnapshot}},
		"it joins a full backfill":      {backlogFacts{storedPhase: backfilling, phase: backfilling, isListed: true, needsMore: true, due: []uint32{7}}, backlogPlan{source: newSnapshot}},
		"it joins another's backfill": {backlogFacts{storedPhase: backfilling, phase: backfilling, isListed: true, needsMore: true, due: []uint32{7}, unfinished: []uint32{9, 7}},
			backlogPlan{newSnapshot, []uint32{7, 9}}},
		"a crash while it is listed":    {backlogFacts{storedPhase: backfilling, phase: backfilling, unfinished: []uint32{7}}, backlogPlan{newSnapshot, []uint32{7}}},
		"a crash while it is published": {backlogFacts{storedPhase: backfilling, phase: backfilling, isListed: true, unfinished: []uint32{7}}, backlogPlan{storedList, []uint32{7}}},
		"rows are missed meanwhile":     {backlogFacts{storedPhase: backfilling, phase: backfilling, hasMissed: true, isListed: true, unfinished: []uint32{7}}, backlogPlan{source: newSnapshot}},
	} {
		if got := decideBacklog(c.facts); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestAddBackfill(t *testing.T) {
	for name, c := range map[string]struct{ plan, want recovery.Plan }{
		"after a clean stop": {recovery.Plan{Checkpoint: record.Checkpoint{Phase: record.Streaming, Backfilled: 5}},
			recovery.Plan{Checkpoint: record.Checkpoint{Phase: record.Backfilling}}},
		"after a crash in a backfill": {recovery.Plan{Checkpoint: record.Checkpoint{Phase: record.Backfilling, Backfilled: 5, Bound: 9}},
			recovery.Plan{AwaitCopies: true, Checkpoint: record.Checkpoint{Phase: record.Backfilling, Backfilled: 5, Bound: 9}}},
		"a lost slot": {recovery.Plan{Action: recovery.Recreate, Checkpoint: record.Checkpoint{Phase: record.Streaming}},
			recovery.Plan{Action: recovery.Recreate, Checkpoint: record.Checkpoint{Phase: record.Streaming}}},
	} {
		if got := addBackfill(c.plan); got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestLeaveToBatch(t *testing.T) {
	for name, c := range map[string]struct {
		source record.Source
		mode   outbox.Mode
		known  []string
		after  string
	}{
		"a backfill":              {record.Backfill, outbox.Mark, []string{"b", "c"}, ""},
		"a backfill of kept rows": {record.Backfill, outbox.Keep, []string{"b", "c"}, "c"},
		"a retry of kept rows":    {record.Retry, outbox.Keep, []string{"b", "c"}, ""},
		"a replay marks no event": {record.Replay, outbox.Mark, nil, ""},
	} {
		backlog := &outbox.Backlog{Known: map[string]bool{}}
		leaveToBatch(backlog, record.TableBatch{Source: c.source, IDs: []string{"a", "b", "c"}, Done: 1}, c.mode)
		if known := slices.Sorted(maps.Keys(backlog.Known)); !slices.Equal(known, c.known) || backlog.After != c.after {
			t.Errorf("%s: the backlog leaves out %v, and begins after %q", name, known, backlog.After)
		}
	}
}

func TestListTakenOut(t *testing.T) {
	entry := func(table string) tableset.Entry {
		return tableset.Entry{Name: tableset.Name{Schema: "s", Table: table}}
	}
	drained := entry("drained")
	drained.LeavesAt = 100
	was := tableset.Roster{1: entry("first"), 2: entry("stays"), 3: entry("taken out"), 4: drained, 5: {Left: true}}
	replaced := outbox.Table{Schema: "s", Name: "first", Layout: outbox.Layout{OID: 9}}
	got := listTakenOut(was, tableset.Roster{9: entry("first"), 2: entry("stays")}, replaced)
	if !slices.Equal(got, []tableset.Name{was[3].Name}) {
		t.Errorf("got %v", got)
	}
}
