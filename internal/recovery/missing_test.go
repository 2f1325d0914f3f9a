package recovery

import (
	"testing"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/seqset"
)

// Each case begins with messages 11 to 20 in the list, and a single server that has restarted.
func TestJudgeMissing(t *testing.T) {
	for _, c := range []struct {
		name          string
		change        func(*Missing)
		lost, deleted seqset.Set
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
	} {
		t.Run(c.name, func(t *testing.T) {
			m := Missing{Recent: record.Recent{Sequence: 20, Server: "old", Listed: seqset.Between(11, 20)}, Process: "new"}
			c.change(&m)
			if v := m.Judge(); v.Lost.String() != c.lost.String() || v.Deleted.String() != c.deleted.String() {
				t.Errorf("lost %v and deleted %v, want %v and %v", v.Lost, v.Deleted, c.lost, c.deleted)
			}
		})
	}
}
