package restore

import (
	"cmp"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pglogrepl"

	"outbox-relay/checkpoint/record"
	"outbox-relay/sink/window"
)

// facts change a database on timeline 2, whose relay has crashed. Its checkpoint is at sequence 10 and LSN 100, its WAL ends at 900,
// and it has one pending row.
var facts = map[string]func(*Database){
	"restart":      func(db *Database) { db.HasRestarted = true },
	"clean-stop":   func(db *Database) { db.Checkpoint.Bound = 0 },
	"no-slot":      func(db *Database) { db.Slot = NotComparable },
	"not-in-slot":  func(db *Database) { db.Slot = NotInSlot },
	"others":       func(db *Database) { db.ExpectsOthers = true },
	"copy":         func(db *Database) { db.IsCopy = true },
	"recorded":     func(db *Database) { db.IsRestoreRecorded = true },
	"rows-stay":    func(db *Database) { db.HasRowForEachEvent = true },
	"short-wal":    func(db *Database) { db.WALEnd = 199 },
	"short-before": func(db *Database) { db.WALEndAtRestart = 199 },
	"long-before":  func(db *Database) { db.WALEndAtRestart = 200 },
	"no-history":   func(db *Database) { db.Forks = nil },
	"switchover":   func(db *Database) { promote(db, 3, 201) },
	"failover":     func(db *Database) { promote(db, 3, 200) },
	"second-try":   func(db *Database) { promote(db, 4, 500) },
}

func promote(db *Database, timeline int32, fork pglogrepl.LSN) {
	db.Timeline = timeline
	db.Forks[2] = fork
}

// messages change a message of this outbox, which came from the slot at LSN 200 of timeline 2, and has no row.
var messages = map[string]func(*window.Message, Rows){
	"rowless": func(*window.Message, Rows) {},
	"row":     func(m *window.Message, rows Rows) { rows.Found[m.ID] = window.Evidence{Created: m.Created} },
	"edited": func(m *window.Message, rows Rows) {
		rows.Found[m.ID] = window.Evidence{Created: m.Created, Payload: window.Digest{2}}
	},
	"reused-id":  func(m *window.Message, rows Rows) { rows.Found[m.ID] = window.Evidence{Created: "later"} },
	"unreadable": func(m *window.Message, rows Rows) { rows.Unreadable[m.ID] = true },
	"replay":     func(m *window.Message, _ Rows) { m.ID += ":run" },
	"undated":    func(m *window.Message, _ Rows) { m.Created = "" },
	"from-table": func(m *window.Message, _ Rows) { m.Commit = 0 },
	"flagged":    func(m *window.Message, _ Rows) { m.Undone = true },
	"timeline-3": func(m *window.Message, _ Rows) { m.Timeline = 3 },
	"old":        func(m *window.Message, _ Rows) { m.Sequence = 10 },
	"foreign":    func(m *window.Message, _ Rows) { m.Origin = "theirs" },
	"consumed":   func(m *window.Message, _ Rows) { *m = window.Message{Sequence: m.Sequence, Gone: true} },
}

func TestFindUndone(t *testing.T) {
	for _, c := range []struct{ facts, messages, want string }{
		// Nothing suggests a restore.
		{"", "rowless consumed", "intact intact"},
		{"clean-stop not-in-slot", "rowless consumed", "intact intact"},
		{"no-slot rows-stay", "rowless consumed", "intact intact"},
		{"restart rows-stay", "rowless consumed", "intact intact"},
		{"restart not-in-slot", "from-table", "intact"},
		{"restart clean-stop", "foreign", "intact"},
		{"restart clean-stop", "old", "intact"},
		{"restart clean-stop others", "consumed", "intact"},
		{"restart long-before", "rowless", "intact"},

		// After a restart without the slot, only the rows can decide.
		{"restart no-slot", "row edited", "intact intact"},
		{"restart no-slot", "rowless consumed reused-id", "unchecked unchecked unchecked"},
		{"restart no-slot", "rowless consumed row rowless", "intact intact intact unchecked"},
		{"restart no-slot", "rowless from-table+row", "unchecked intact"},
		{"restart no-slot rows-stay", "row rowless reused-id consumed", "intact undone undone unchecked"},
		{"restart no-slot rows-stay", "undated+edited unreadable", "unchecked unchecked"},

		// Each of these is evidence.
		{"restart no-slot short-wal", "rowless consumed", "undone undone"},
		{"restart no-slot short-before", "rowless consumed", "undone undone"},
		{"restart not-in-slot", "rowless", "undone"},
		{"restart not-in-slot", "consumed", "undone"},
		{"restart clean-stop", "from-table", "undone"},
		{"restart clean-stop", "consumed", "undone"},
		{"no-slot clean-stop", "rowless", "undone"},
		{"restart", "timeline-3", "undone"},
		{"restart no-slot recorded", "consumed", "undone"},
		{"copy", "row rowless edited consumed foreign unreadable", "intact undone undone undone intact unchecked"},
		{"copy", "row+replay rowless+replay", "intact undone"},
		{"copy switchover", "rowless", "undone"},

		// On a new timeline, positions decide.
		{"switchover no-slot rows-stay", "rowless unreadable", "intact intact"},
		{"switchover not-in-slot", "rowless", "intact"},
		{"switchover no-slot", "consumed rowless consumed", "intact intact unchecked"},
		{"switchover no-slot", "from-table+row from-table", "intact unchecked"},
		{"switchover no-slot no-history", "row rowless", "intact unchecked"},
		{"switchover no-slot clean-stop", "consumed", "undone"},
		{"failover no-slot", "flagged+row flagged+unreadable consumed", "undone undone undone"},
		{"failover no-slot", "flagged+row+replay", "intact"},
		{"switchover no-slot rows-stay", "consumed", "unchecked"},
		{"switchover no-slot rows-stay", "consumed consumed", "undone undone"},
		{"switchover no-slot rows-stay others", "consumed consumed", "unchecked unchecked"},
		{"switchover no-slot", "consumed consumed", "unchecked unchecked"},
		{"second-try no-slot", "rowless timeline-3 timeline-3+row", "intact undone intact"},
	} {
		db := Database{Origin: "ours", Timeline: 2, Forks: map[int32]pglogrepl.LSN{1: 50}, WALEnd: 900,
			Checkpoint: record.Checkpoint{Timeline: 2, Sequence: 10, Bound: 1}}
		db.Checkpoint.Position.Commit = 100
		for fact := range strings.FieldsSeq(c.facts) {
			facts[fact](&db)
		}
		if got := judge(db, strings.Fields(c.messages)); got != c.want {
			t.Errorf("%q with %q: got %s, want %s", c.facts, c.messages, got, c.want)
		}
	}
}

func judge(db Database, descriptions []string) string {
	rows := Rows{Found: map[string]window.Evidence{}, Unreadable: map[string]bool{}, Pending: new(1)}
	var tail []window.Message
	for i, description := range descriptions {
		m := window.Message{Sequence: uint64(11 + i), ID: fmt.Sprint(i), Origin: "ours", Timeline: 2, Commit: 200, Created: "then", Payload: window.Digest{1}}
		for word := range strings.SplitSeq(description, "+") {
			messages[word](&m, rows)
		}
		tail = append(tail, m)
	}
	found := db.FindUndone(tail, rows)
	bySequence := map[uint64]string{}
	for _, m := range found.Undone {
		bySequence[m.Sequence] = "undone"
	}
	for _, m := range found.Unchecked {
		bySequence[m.Sequence] = "unchecked"
	}
	var verdicts []string
	for _, m := range tail {
		verdicts = append(verdicts, cmp.Or(bySequence[m.Sequence], "intact"))
	}
	return strings.Join(verdicts, " ")
}

func TestJudgePendingRows(t *testing.T) {
	old := func(isNew, isAfterPublished Answer) PendingRows {
		return PendingRows{Exist: true, SkipsBackfill: true, HasNewRow: isNew, HasRowAfterPublished: isAfterPublished}
	}
	kept := func(isNew, isAfterPublished Answer) PendingRows {
		return PendingRows{Exist: true, StaysPending: true, HasNewRow: isNew, HasRowAfterPublished: isAfterPublished}
	}
	for name, c := range map[string]struct {
		rows PendingRows
		want Verdict
	}{
		"an unreadable table":                   {PendingRows{IsUnreadable: true}, Unchecked},
		"no pending row":                        {PendingRows{SkipsBackfill: true}, Intact},
		"a relay that publishes all rows":       {PendingRows{Exist: true, HasNewRow: No}, Lost},
		"a new row":                             {old(Yes, No), Lost},
		"old rows with high ids":                {old(No, Yes), Intact},
		"local time, after a published row":     {old(Unknown, Yes), Lost},
		"local time, before all published rows": {old(Unknown, No), Intact},
		"local time, and nothing to compare":    {old(Unknown, Unknown), Unchecked},
		"kept, and created after the stop":      {kept(Yes, Unknown), Lost},
		"kept, and committed after the stop":    {kept(No, Yes), Lost},
		"kept, and old":                         {kept(No, Unknown), Intact},
		"kept, in local time":                   {kept(Unknown, No), Intact},
		"kept, and nothing to compare":          {kept(Unknown, Unknown), Unchecked},
	} {
		if got := c.rows.Judge(); got != c.want {
			t.Errorf("%s: got verdict %d, want %d", name, got, c.want)
		}
	}
}
