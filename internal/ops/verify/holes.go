package verify

import (
	"cmp"

	"outbox-relay/sink/streamview"
)

// holeAccount finds the rows of messages that were deleted from the middle where times don't: next to a purge, or in a
// table without times. If exactly as many rows lack a message between the holes' neighbours as there are holes, then
// these are their rows.
type holeAccount struct {
	holes uint64
	atEnd bool   // the last hole has no successor
	spans []span // the first is in the order of transactions
}

// span is the range of the neighbours in one order of the rows.
type span struct {
	compare   func(a, b entry) int
	low, high entry
	absent    uint64    // rows in the range without their original message
	doubted   []doubted // those of them that were not judged
}

type doubted struct {
	row   entry
	doubt Doubt
}

// maxDoubted bounds the memory of a span.
const maxDoubted = 20_000

func newHoleAccount(holes uint64, atEnd, hasTimes, idsAscend bool) *holeAccount {
	a := &holeAccount{holes: holes, atEnd: atEnd, spans: []span{
		{compare: func(a, b entry) int { return cmp.Compare(a.order, b.order) }},
	}}
	if hasTimes {
		a.spans = append(a.spans, span{compare: func(a, b entry) int { return cmp.Compare(a.created, b.created) }})
	}
	if idsAscend {
		a.spans = append(a.spans, span{compare: func(a, b entry) int { return streamview.CompareIDs(a.id, b.id) }})
	}
	return a
}

func (a *holeAccount) addNeighbour(row entry) {
	for i := range a.spans {
		s := &a.spans[i]
		if s.low.id == "" || s.compare(row, s.low) < 0 {
			s.low = row
		}
		if s.high.id == "" || s.compare(row, s.high) > 0 {
			s.high = row
		}
	}
}

// addAbsent counts a row without its original message. All neighbours must have been added.
func (a *holeAccount) addAbsent(row entry, doubt Doubt) {
	if a.holes == 0 {
		return
	}
	if written := a.spans[0]; doubt == InFlight && row.order > written.high.order || doubt == BeforeRelay && row.order < written.low.order {
		return // its transaction confirms the doubt
	}
	for i := range a.spans {
		s := &a.spans[i]
		if s.low.id == "" || s.compare(row, s.low) < 0 || s.compare(row, s.high) > 0 && !a.atEnd {
			continue
		}
		s.absent++
		if doubt != "" && s.absent <= a.holes && len(s.doubted) < maxDoubted {
			s.doubted = append(s.doubted, doubted{row, doubt})
		}
	}
}

// findDeleted returns the rows that were not judged, and whose messages the holes were.
func (a *holeAccount) findDeleted() []doubted {
	for _, s := range a.spans {
		if s.absent == a.holes {
			return s.doubted
		}
	}
	return nil
}
