package whole

import (
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pglogrepl"

	"outbox-relay/internal/event"
)

// rowStatements are those of a relay that follows rows.
var rowStatements = []model{
	{" as before_rows,", func(s *statementCall) [][]any { return [][]any{append(s.viewCommits(), time.Now(), false)} }},
	{" as sweep_clock", func(*statementCall) [][]any { return [][]any{{time.Now()}} }},
	{" as pending order by due nulls first", (*statementCall).sweep},
	{"pg_logical_emit_message(true, $1", (*statementCall).writeNote},
	{`insert into "public"."outbox_relay_changes"`, (*statementCall).writeChanges},
	{`delete from "public"."outbox_relay_changes"`, (*statementCall).deleteChanges},
	{`from "public"."outbox_relay_changes"`, (*statementCall).readChanges},
	{"set marked_ahead = marked_ahead + ", (*statementCall).recordAhead},
	{"set marked_ahead = marked_ahead * ", (*statementCall).readMarked},
	{" set follows = ", (*statementCall).writeFollows},
}

// isDue reports whether the row is due now.
func (r row) isDue() bool { return !r.due.After(time.Now()) }

// sweep returns the ids of the rows that are pending and due.
func (s *statementCall) sweep() [][]any {
	ids := [][]byte{}
	for _, r := range s.rows() {
		_, id := r.own()
		if s.pending(r) && r.isDue() {
			ids = append(ids, []byte(id))
		}
	}
	return [][]any{{ids}}
}

func (s *statementCall) writeFollows() [][]any {
	if s.value(1).(int64) != int64(s.w.postgres.epoch) {
		return [][]any{{false}}
	}
	s.follows = s.value(2)
	return [][]any{{true}}
}

func (s *statementCall) writeChanges() [][]any {
	if s.value(1).(int64) != int64(s.w.postgres.epoch) {
		return [][]any{{0}}
	}
	versions := texts(s.value(4))
	for i, commit := range texts(s.value(2)) {
		s.changes[event.Position{Commit: parse(commit), Ordinal: uint64(s.value(3).([]any)[i].(int64))}] = versions[i]
	}
	return [][]any{{len(versions)}}
}

func (s *statementCall) deleteChanges() [][]any {
	position := func(i int) event.Position {
		return event.Position{Commit: parse(s.value(i)), Ordinal: uint64(s.value(i + 1).(int64))}
	}
	maps.DeleteFunc(s.changes, func(at event.Position, _ string) bool {
		return at.Compare(position(1)) > 0 && at.Compare(position(3)) <= 0
	})
	return nil
}

func (s *statementCall) readChanges() (rows [][]any) {
	for at, version := range s.changes {
		rows = append(rows, []any{at.Commit.String(), int64(at.Ordinal), version})
	}
	return rows
}

// noteXID is the transaction id of every note. All snapshots see it.
const noteXID = 1

// note is a logical message in a transaction of its own.
type note struct {
	commit          pglogrepl.LSN
	at              time.Time
	prefix, content string
}

func (s *statementCall) writeNote() [][]any {
	p := &s.w.postgres
	p.notes = append(slices.Clip(p.notes), note{p.wal + 8, time.Now(), s.value(0).(string), s.value(1).(string)})
	p.wal += 16
	s.moved.Broadcast()
	return nil
}

// sendNotes sends the notes that have committed from one LSN on and before another.
func (p *pgClient) sendNotes(from, before pglogrepl.LSN) {
	for _, n := range p.w.postgres.notes {
		if n.commit < from || n.commit >= before {
			continue
		}
		p.begin(n.commit, n.at, noteXID)
		message := append(binary.BigEndian.AppendUint64([]byte{'M', 1}, uint64(n.commit)), n.prefix+"\x00"...)
		p.copy(append(binary.BigEndian.AppendUint32(message, uint32(len(n.content))), n.content...), n.commit)
		p.end(n.commit, n.commit+8, n.at)
	}
}

// recordAhead writes outcomes, and lists the sequences of their messages.
func (s *statementCall) recordAhead() [][]any {
	if s.param(" and epoch = ").(int64) == int64(s.w.postgres.epoch) {
		for _, sequence := range s.param("from unnest(").([]any) {
			s.marked[sequence.(int64)] = true
		}
		s.version++
	}
	return s.record()
}

// readMarked returns the listed sequences. The stream forgets none, so none needs to be deleted.
func (s *statementCall) readMarked() (ranges [][]any) {
	for _, sequence := range slices.Sorted(maps.Keys(s.marked)) {
		ranges = append(ranges, []any{sequence, sequence + 1})
	}
	return ranges
}

// disturbStart follows a statement that has marked rows without moving the checkpoint. The application may make these rows
// pending again at once, and the session may end, so that the next one finds the same messages.
func (s *statementCall) disturbStart(before []row) {
	w := s.w
	if !w.mix.Rows || w.calm() {
		return
	}
	for i, was := range before {
		if r := &w.postgres.rows[i]; was.status == "pending" && r.status == "published" && w.one(2) {
			r.status = "pending"
			r.requeued = len(w.stream.messages)
			w.commitEdit(r)
		}
	}
	if w.one(2) {
		w.tell("the answer to the marks is lost")
		s.conn.cut(false)
	}
}
