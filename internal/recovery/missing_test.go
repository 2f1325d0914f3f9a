package recovery

import (
	"slices"
	"testing"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/seqset"
)

// Each case begins with messages 11 to 20 in the list, and a single server that has restarted.
func TestJudgeMissing(t *testing.T) {
	for _, c := range []struct {
		name                       string
		change                     func(*Missing)
		lost, deleted, unexplained seqset.Set
	}{
		{name: "nothing is missing", change: func(*Missing) {}},
		{name: "a hole", change: func(m *Missing) { m.Holes = seqset.Between(14, 15) }, lost: seqset.Between(14, 15)},
		{name: "all messages", change: func(m *Missing) { m.Front = seqset.Between(1, 20) }, lost: seqset.Between(11, 20)},
		{name: "the same process", change: func(m *Missing) {
			m.Holes = seqset.Between(14, 15)
			m.Process = "old"
		}, deleted: seqset.Between(14, 15)},
		{name: "no earlier loss check", change: func(m *Missing) {
			m.Holes = seqset.Between(14, 15)
			m.Recent.Server = ""
		}, deleted: seqset.Between(14, 15)},
		{name: "no earlier loss check, after an interruption", change: func(m *Missing) {
			m.Holes = seqset.Between(14, 15)
			m.Recent.Server = ""
			m.MayHaveRestarted = true
		}, lost: seqset.Between(14, 15)},
		{name: "deleted before the restart", change: func(m *Missing) {
			m.Holes = seqset.Between(14, 15)
			m.Recent.Deleted = seqset.Between(14, 14)
		}, lost: seqset.Between(15, 15)},
		{name: "sent again already", change: func(m *Missing) {
			m.Holes = seqset.Between(14, 15)
			m.Recent.Lost = m.Holes
		}},
		{name: "some have expired", change: func(m *Missing) {
			m.Front = seqset.Between(1, 20)
			m.Recent.ExpiredUpTo = 12
		}, lost: seqset.Between(13, 20), deleted: seqset.Between(11, 12)},
		{name: "a work queue", change: func(m *Missing) {
			m.Front = seqset.Between(1, 20)
			m.Removable = m.Front
		}, deleted: seqset.Between(11, 20)},
		{name: "unrecorded messages", change: func(m *Missing) {
			m.Holes = seqset.Between(20, 25)
			m.UnrecordedUpTo = 23
		}, lost: seqset.Between(20, 23)},
		{name: "a cluster without an interruption", change: func(m *Missing) {
			m.Holes = seqset.Between(14, 15)
			m.Process = ""
		}, deleted: seqset.Between(14, 15)},
		{name: "a cluster after an interruption", change: func(m *Missing) {
			m.Front = seqset.Between(1, 12)
			m.Holes = seqset.Between(14, 15)
			m.Process = ""
			m.MayHaveRestarted = true
		}, lost: seqset.Between(14, 15), deleted: seqset.Between(11, 12)},
		{name: "a purge that may be days old", change: func(m *Missing) {
			m.Front = seqset.Between(1, 20)
			m.Recent.OldUpTo = 14
		}, lost: seqset.Between(15, 20), deleted: seqset.Between(11, 14), unexplained: seqset.Between(11, 14)},
		{name: "an old purge that includes unrecorded messages", change: func(m *Missing) {
			m.Front = seqset.Between(1, 22)
			m.Recent.OldUpTo = 20
			m.UnrecordedUpTo = 22
		}, deleted: seqset.Between(11, 20), unexplained: seqset.Between(11, 22)},
		{name: "an old purge without a restart", change: func(m *Missing) {
			m.Front = seqset.Between(1, 20)
			m.Recent.OldUpTo = 20
			m.Process = "old"
		}, deleted: seqset.Between(11, 20)},
		{name: "old messages have expired", change: func(m *Missing) {
			m.Front = seqset.Between(1, 20)
			m.Recent.OldUpTo = 20
			m.Recent.ExpiredUpTo = 20
		}, deleted: seqset.Between(11, 20)},
		{name: "an old hole, and an old end", change: func(m *Missing) {
			m.Holes = seqset.Of(14, 19, 20)
			m.Recent.OldUpTo = 20
		}, lost: seqset.Between(19, 20), deleted: seqset.Of(14), unexplained: seqset.Of(14)},
		{name: "a restored list", change: func(m *Missing) {
			m.Holes = seqset.Of(14, 19, 20)
			m.Recent.RestoredUpTo = 20
		}, deleted: seqset.Of(14, 19, 20), unexplained: seqset.Of(14, 19, 20)},
		{name: "entries after a restore", change: func(m *Missing) {
			m.Holes = seqset.Of(14, 19, 20)
			m.Recent.RestoredUpTo = 15
		}, lost: seqset.Between(19, 20), deleted: seqset.Of(14), unexplained: seqset.Of(14)},
		{name: "a release without the list has moved the checkpoint", change: func(m *Missing) {
			m.Front = seqset.Between(1, 25)
			m.Recent.Sequence = 30
		}, deleted: seqset.Between(11, 20), unexplained: seqset.Between(11, 20)},
		{name: "entries after such a release", change: func(m *Missing) {
			m.Front = seqset.Between(1, 30)
			m.Recent.Sequence = 30
			m.Recent.Listed = m.Recent.Listed.Union(seqset.Between(26, 30))
		}, lost: seqset.Between(26, 30), deleted: seqset.Between(11, 20), unexplained: seqset.Between(11, 20)},
		{name: "a hidden server lacks the end", change: func(m *Missing) {
			hideRestarts(m)
			m.Holes = seqset.Of(14, 19, 20)
		}, deleted: seqset.Of(14, 19, 20), unexplained: seqset.Between(19, 20)},
		{name: "new events follow that end", change: func(m *Missing) {
			hideRestarts(m)
			m.Holes = seqset.Of(12, 14, 15, 18)
			m.CheckedUpTo = 13
			m.Recent.Pauses = seqset.Of(12, 15, 20)
		}, deleted: seqset.Of(12, 14, 15, 18), unexplained: seqset.Between(14, 15)},
		{name: "a hidden server's stream is purged", change: func(m *Missing) {
			hideRestarts(m)
			m.Front = seqset.Between(1, 20)
		}, deleted: seqset.Between(11, 20)},
		{name: "a replica on the connected server lacks the end", change: func(m *Missing) {
			hideRestarts(m)
			m.MayMissRestarts = false
			m.Holes = seqset.Of(20)
		}, deleted: seqset.Of(20)},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := Missing{Recent: record.Recent{Sequence: 20, Server: "old", Listed: seqset.Between(11, 20)}, Process: "new"}
			c.change(&m)
			v := m.Judge()
			if !slices.Equal(v.Lost, c.lost) || !slices.Equal(v.Deleted, c.deleted) || !slices.Equal(v.Unexplained, c.unexplained) {
				t.Errorf("lost %v, deleted %v and unexplained %v; want %v, %v and %v", v.Lost, v.Deleted, v.Unexplained, c.lost, c.deleted, c.unexplained)
			}
		})
	}
}

func hideRestarts(m *Missing) {
	m.Process = ""
	m.MayMissRestarts = true
	m.Recent.Pauses = seqset.Of(20)
}

func TestRestartCountsUntilSamplesAreRead(t *testing.T) {
	for name, c := range map[string]struct {
		change       func(*Missing)
		needsSamples bool
	}{
		"a restart":      {func(*Missing) {}, true},
		"samples":        {func(m *Missing) { m.IsSampled = true }, false},
		"no restart":     {func(m *Missing) { m.Recent.Server = "new" }, false},
		"an empty list":  {func(m *Missing) { m.Recent.Listed = nil }, false},
		"a work queue":   {func(m *Missing) { m.Removable = m.Recent.Listed }, false},
		"all are absent": {func(m *Missing) { m.Front = m.Recent.Listed }, false},
	} {
		m := Missing{Recent: record.Recent{Sequence: 20, Server: "old", Listed: seqset.Between(11, 20)}, Process: "new"}
		c.change(&m)
		if v := m.Judge(); v.NeedsSamples != c.needsSamples || (v.Server == "old") != c.needsSamples {
			t.Errorf("%s: the verdict is %+v", name, v)
		}
	}
}
