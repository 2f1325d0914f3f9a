package whole

import (
	"maps"
	"slices"
	"strings"

	"outbox-relay/checkpoint/record"
	"outbox-relay/internal/base/seqset"
)

// recentList is what the relay's own tables have about recent and lost messages. No history lasts long enough for one to be forgotten.
type recentList struct {
	server                string
	listed, deleted, lost seqset.Set
	messages              map[uint64]listedMessage
	// oldUpTo is the sequence up to which the entries count as days old.
	oldUpTo uint64
	// refills has the messages that wait, by the epoch of their refill and their former sequence.
	refills map[int64]map[uint64]listedMessage
}

type listedMessage struct{ id, run, version string }

func (l recentList) clone() recentList {
	l.messages = maps.Clone(l.messages)
	return l
}

// recentStatements are those about recent and lost messages.
var recentStatements = []model{
	{" as listed_sequences,", func(s *statementCall) [][]any {
		l := s.recent
		return [][]any{{int64(s.w.postgres.checkpoint.Sequence), l.server, l.listed.String(), l.deleted.String(), l.lost.String(), "{}", 0, 0, int64(l.oldUpTo), 0}}
	}},
	{"select h.commit_lsn::text, h.ordinal, ", none}, // No relay has OUTBOX_CONFIRM_DELAY, so there are no older checkpoints.
	{"set recorded_at = '-infinity'", none},
	{" as recent_version from ", (*statementCall).listRecent},
	{" as recent_ids", func(s *statementCall) [][]any {
		ids := []string{}
		for sequence, m := range s.recent.messages {
			if sequence > uint64(s.value(1).(int64)) && m.id != "" {
				ids = append(ids, m.id)
			}
		}
		return [][]any{{ids}}
	}},
	{"copied as (insert into", change((*statementCall).beginRefill)},
	{"synced as (delete from", change(func(s *statementCall, _ *record.Checkpoint) {
		s.recent.server = s.param("stream_server = ").(string)
		s.recent.deleted = s.recent.deleted.Union(s.sequences("deleted = deleted + "))
	})},
	{"emptied as (update", change(func(s *statementCall, _ *record.Checkpoint) {
		s.recent.refills[s.param(" and refill = ").(int64)][uint64(s.param(" and sequence = ").(int64))] = listedMessage{run: record.HoleRun}
	})},
	{"abandoned as (delete", change((*statementCall).abandonRefill)},
	{"set format = 2 where", change(func(_ *statementCall, cp *record.Checkpoint) { cp.Format = 2 })},
	{" as lost_version, ", (*statementCall).listLost},
	{" as any_lost_version ", (*statementCall).listAllLost},
	{" as lost_messages, ", func(s *statementCall) [][]any {
		var all []uint64
		for _, refill := range s.recent.refills {
			all = slices.AppendSeq(all, maps.Keys(refill))
		}
		return [][]any{{len(all), int64(slices.Max(append(all, 0)))}}
	}},
}

func (s *statementCall) sequences(behind string) seqset.Set {
	set, err := seqset.Parse(s.param(behind).(string))
	if err != nil {
		panic(err)
	}
	return set
}

// listStep carries out the parts of an advance that concern the lists. last is the checkpoint's new sequence.
func (s *statementCall) listStep(last uint64) {
	l := &s.recent
	if strings.Contains(s.sql, "refilled as (") {
		refill := s.param(" and refill = ").(int64)
		bounds := s.params(" and sequence between ")
		maps.DeleteFunc(l.refills[refill], func(sequence uint64, _ listedMessage) bool {
			return int64(sequence) >= bounds[0].(int64) && int64(sequence) <= bounds[1].(int64)
		})
		maps.DeleteFunc(l.refills, func(_ int64, left map[uint64]listedMessage) bool { return len(left) == 0 })
	}
	if !strings.Contains(s.sql, "\tlisted as (insert into") {
		return
	}
	values := s.params("\tlisted as (insert into")
	first := uint64(values[0].(int64))
	l.listed = l.listed.Union(seqset.Between(first, last))
	sequences, isSparse := values[1].([]any)
	for sequence := first; !isSparse && sequence <= last; sequence++ {
		sequences = append(sequences, int64(sequence))
	}
	for i, sequence := range sequences {
		l.messages[uint64(sequence.(int64))] = listedMessage{pickLine(values[2], i), pickLine(values[3], i), pickLine(values[4], i)}
	}
}

// pickLine returns a line of a parameter, or an empty string if there is no such line.
func pickLine(text any, number int) string {
	all, _ := text.(string)
	if lines := strings.Split(all, "\n"); number < len(lines) {
		return lines[number]
	}
	return ""
}

func (s *statementCall) listRecent() (rows [][]any) {
	l := s.recent
	for _, sequence := range slices.Backward(slices.Sorted(maps.Keys(l.messages))) {
		if m := l.messages[sequence]; m.id != "" && sequence <= uint64(s.value(1).(int64)) && !l.deleted.Union(l.lost).Has(sequence) {
			rows = append(rows, []any{int64(sequence), m.id, m.run, m.version})
		}
	}
	return rows
}

func (s *statementCall) beginRefill(cp *record.Checkpoint) {
	l := &s.recent
	to := uint64(s.param("stream_sequence = ").(int64))
	missing := s.sequences("lost = lost + ")
	refill := map[uint64]listedMessage{}
	for sequence, m := range l.messages {
		if (sequence > to || missing.Has(sequence)) && !l.lost.Has(sequence) {
			refill[sequence] = m
		}
	}
	for sequence := to + 1; sequence <= cp.Sequence; sequence++ {
		if l.lost.Has(sequence) {
			refill[sequence] = listedMessage{run: record.HoleRun}
			s.w.hasReusedHole = true
		}
	}
	if len(refill) > 0 {
		l.refills[int64(s.w.postgres.epoch)] = refill
	}
	passed := seqset.Between(cp.Sequence+1, to)
	l.listed = l.listed.Union(passed)
	l.lost = l.lost.Union(missing).Union(passed)
	l.deleted = l.deleted.Union(s.sequences("deleted = deleted + "))
	l.trim(to)
	l.server = s.param("stream_server = ").(string)
	if to != cp.Sequence || missing.Has(to) {
		cp.MessageID = ""
	}
	cp.Sequence = to
	cp.Format = 4
}

func (s *statementCall) abandonRefill(cp *record.Checkpoint) {
	from := uint64(s.param(" and sequence >= ").(int64))
	cp.MessageID = ""
	for _, messages := range s.recent.refills {
		for sequence := range messages {
			cp.Sequence = max(cp.Sequence, sequence)
		}
		maps.DeleteFunc(messages, func(sequence uint64, _ listedMessage) bool { return sequence >= from })
	}
	maps.DeleteFunc(s.recent.refills, func(_ int64, left map[uint64]listedMessage) bool { return len(left) == 0 })
}

// trim removes the sequences after one from the list.
func (l *recentList) trim(last uint64) {
	l.listed = l.listed.Intersect(seqset.Between(1, last))
	l.lost = l.lost.Intersect(l.listed)
	l.deleted = l.deleted.Intersect(l.listed)
	maps.DeleteFunc(l.messages, func(sequence uint64, _ listedMessage) bool { return sequence > last })
}

func (s *statementCall) listLost() (rows [][]any) {
	if len(s.recent.refills) == 0 {
		return nil
	}
	refill := slices.Max(slices.Collect(maps.Keys(s.recent.refills)))
	messages := s.recent.refills[refill]
	for _, sequence := range slices.Sorted(maps.Keys(messages)) {
		m := messages[sequence]
		rows = append(rows, []any{int64(sequence), m.id, m.run, m.version, refill})
	}
	return rows
}

func (s *statementCall) listAllLost() (rows [][]any) {
	for _, refill := range slices.Sorted(maps.Keys(s.recent.refills)) {
		messages := s.recent.refills[refill]
		for _, sequence := range slices.Sorted(maps.Keys(messages)) {
			m := messages[sequence]
			rows = append(rows, []any{int64(sequence), m.id, m.run, m.version})
		}
	}
	return rows[min(len(rows), int(s.value(1).(int64))):]
}

// renameIDs gives the listed ids the new prefix of their table.
func (l *recentList) renameIDs(before, after string) {
	for _, messages := range append(slices.Collect(maps.Values(l.refills)), l.messages) {
		for sequence, m := range messages {
			m.id = strings.Replace(m.id, before, after, 1)
			messages[sequence] = m
		}
	}
}
