package e2e

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"outbox-relay/internal/ops"
	"outbox-relay/internal/problem"
	"outbox-relay/internal/test/testenv"
)

// fate is what becomes of a new event of the first table.
type fate int

const (
	published fate = iota
	// delayed: it waits for its stream, while events on other subjects could pass.
	delayed
	// blocked: the relay gets past no event until the fault is fixed.
	blocked
	// awaitsStart: nothing is wrong, except that no relay runs.
	awaitsStart
	// startFails: no relay runs, and a start fails.
	startFails
)

// agreesWith reports whether problems of these kinds tell an operator this fate.
func (f fate) agreesWith(listed kinds) bool {
	stopsAll := slices.ContainsFunc(listed, (*problem.Kind).StopsAllEvents)
	delaysSubject := slices.Contains(listed, problem.EventWaits) || slices.Contains(listed, problem.SubjectUnserved)
	switch f {
	case published:
		return !stopsAll && !delaysSubject
	case delayed:
		return stopsAll || delaysSubject
	case startFails:
		return stopsAll && listed[0] != problem.NoRelay
	default:
		return stopsAll
	}
}

// probe is an event that is committed during a situation.
type probe struct {
	scene
	// lsn is a position within its transaction.
	lsn string
}

func (s scene) commitProbe() probe {
	insert := `insert into events (aggregate_type, event_type, payload) values ('order', 'created', '"probe"')`
	if s.env["OUTBOX_TABLE"] == "box" {
		insert = `insert into box (payload) values ('"probe"')`
	}
	s.exec(`set synchronous_commit = local`) // a standby may be missing
	return probe{s, s.text(insert + ` returning pg_current_wal_insert_lsn()::text`)}
}

// isPassed reports whether the checkpoint is past the event.
func (p probe) isPassed() bool {
	checkpoints := p.text(`select oid::regclass::text from pg_class where relname = 'outbox_relay_checkpoints' order by pg_class.oid limit 1`)
	return p.count(`select count(*) from `+checkpoints+` where slot = $1 and commit_lsn >= $2::pg_lsn`, p.slot(), p.lsn) > 0
}

// isStored searches the stream from its end.
func (p probe) isStored() bool {
	stream, err := p.js.Stream(p.Context(), "EVENTS")
	if err != nil {
		return false
	}
	const depth = 10
	last := stream.CachedInfo().State.LastSeq
	for back := range min(last, depth) {
		if m, err := stream.GetMsg(p.Context(), last-back); err == nil && string(m.Data) == `"probe"` {
			return true
		}
	}
	return false
}

// requireFateInStatus waits until status tells the fate, with these changes of the variables.
func (s scene) requireFateInStatus(f fate, changes ...string) {
	s.Helper()
	testenv.Eventually(s, fmt.Sprint("the event's fate in status with ", changes), func() bool {
		var status struct{ Problems []ops.Problem }
		s.must(json.Unmarshal([]byte(guest{bundle: s.bundle}.expect(0, "", "status --json", changes...)), &status))
		var listed kinds
		for _, p := range status.Problems {
			listed = append(listed, problem.Named(p.Kind))
		}
		if f.agreesWith(listed) {
			return true
		}
		time.Sleep(time.Second) // each try starts a process, and a standstill takes a minute to show
		return false
	})
}
