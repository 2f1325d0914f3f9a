package verify

import (
	"cmp"
	"slices"
)

// joiner compares each row with the messages of its id. It gets entries sorted by id, the row first.
type joiner struct {
	report     *Report
	holes      *holeAccount
	horizon    *horizon
	isSelected func(created int64) bool
	suspect    func(entry) error // takes a row that may be missing, different or stuck
	marks      bool              // a published row doesn't stay pending
	lastBefore uint64            // the stream's end before the rows were read

	inFlight           int64 // messages that are newer than the rows
	replayedWithoutRow int64 // ids that have no row, and only replays
	group              group
}

// group is the state for one id.
type group struct {
	id                  string
	row                 entry
	hasRow, hasOriginal bool
	originals           []entry // the latest messages that are no replays
	hasReplay           bool
	hasForeignID        bool // another publisher has sent a message with this id
	hasForeignCopy      bool // and with the row's payload
}

// maxOriginals bounds the comparisons for an id that recurs very often.
const maxOriginals = 100

func (j *joiner) add(e entry) error {
	if e.id != j.group.id {
		if err := j.finishGroup(); err != nil {
			return err
		}
		j.group = group{id: e.id, originals: j.group.originals[:0]}
	}
	switch g := &j.group; {
	case e.has(isForeign):
		g.hasForeignID = true
		g.hasForeignCopy = g.hasForeignCopy || g.hasRow && e.payload == g.row.payload
	case e.kind == message:
		j.addMessage(e)
	case !g.hasRow:
		g.row = e
		g.hasRow = true
		g.row.flags |= isAbsent | isDifferent
	}
	return nil
}

func (j *joiner) addMessage(m entry) {
	g := &j.group
	switch {
	case g.hasRow && belongsTo(m, g.row):
		j.matchRow(m)
	case !j.isSelected(cmp.Or(m.created, m.finished)):
		return
	case m.has(hasOtherOrigin):
		j.report.Foreign.add(m)
		return
	case m.sequence > j.lastBefore:
		j.report.NotJudged[InFlight]++
		j.inFlight++
	default:
		j.report.NotJudged[WithoutRow]++
	}
	switch {
	case m.has(isReplay):
		g.hasReplay = true
		return
	case slices.ContainsFunc(g.originals, func(first entry) bool { return g.repeats(m, first) }):
		j.report.Twice.add(m)
	case m.has(isOvertaken):
		j.report.OutOfOrder.add(m)
	}
	g.originals = append(g.originals[max(0, len(g.originals)-maxOriginals):], m)
}

// belongsTo reports whether a message is the row's. Ids recur after a restore or a TRUNCATE.
func belongsTo(m, row entry) bool {
	return m.payload == row.payload || !m.has(hasOtherOrigin) && (m.has(isIncomparable) || m.created == 0 || row.created == 0 || m.created == row.created)
}

func (j *joiner) matchRow(m entry) {
	g := &j.group
	g.row.flags &^= isAbsent
	g.row.sequence = m.sequence
	if m.payload == g.row.payload || (m.flags|g.row.flags)&isIncomparable != 0 {
		g.row.flags &^= isDifferent
	}
	if m.has(isReplay) {
		return
	}
	g.hasOriginal = true
	j.horizon.noteMatch(g.row, m)
	if m.has(isBesideHole) {
		j.holes.addNeighbour(g.row)
	}
}

// repeats reports whether m is a second copy of an event, and neither a retry nor another event with its id.
func (g *group) repeats(m, first entry) bool {
	switch {
	case m.payload != first.payload || m.created != first.created:
		return false
	case m.has(hasVersion): // at another position, the row was pending again
		return m.order == first.order && m.order != 0
	case m.order == first.order || m.order == 0:
		return true
	}
	return g.row.attempts == 0 && (first.order == 0 || m.created != 0 && g.hasRow)
}

func (j *joiner) finishGroup() error {
	g := &j.group
	if !g.hasRow {
		if g.hasReplay && len(g.originals) == 0 {
			j.replayedWithoutRow++
		}
		return nil
	}
	j.report.Rows++
	if g.hasForeignCopy && g.row.has(isAbsent) { // a poller was first
		g.row.flags &^= isAbsent | isDifferent
		g.hasOriginal = true
	}
	if !g.row.has(isDifferent) {
		j.report.Matched++
	}
	if g.hasForeignID && g.row.has(isAbsent) {
		g.row.flags |= isForeign
	}
	if !g.hasOriginal && !g.row.has(isAbsent) {
		g.row.flags |= isReplay
	}
	if g.row.has(isAbsent|isDifferent|isReplay) || g.row.kind == pendingRow && j.marks {
		return j.suspect(g.row)
	}
	return nil
}
