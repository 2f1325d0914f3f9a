package detect

import "strings"

// This file is for a poller that keeps a cursor, and marks no row.

const (
	markSentRows = "Stop the poller, mark only the rows that it has surely sent, and start the relay. " +
		"A cursor can pass a lower id that commits late, so doubtful rows stay pending, and repeat."
	cursorPage = "The statements are in docs/switching.md#a-poller-with-a-cursor"
)

// unmarkedRows is the advice for a table whose marker the poller doesn't write.
var unmarkedRows = Advice{
	What: "the poller has sent rows, and none is marked, so the relay would send them all again",
	Steps: []string{
		"If it deletes rows instead, set " + afterVariable + "=delete, and run init again. Otherwise:",
		markSentRows,
		cursorPage,
	},
}

// falseValues are the spellings that turn a variable off.
var falseValues = words(`false|f|no|n|off|disabled|0`)

// adviseOnCursor returns the steps that lose nothing although the relay makes no backfill.
func (s *survey) adviseOnCursor(hasMarker bool) Advice {
	var changes []string
	if !hasMarker {
		changes = append(changes, "add a marker (published_at timestamptz)")
	}
	if id := s.columnOf(idVariable); id != nil && !id.Indexed {
		changes = append(changes, "create an index on "+id.SQL)
	}
	changes = append(changes, "unset "+afterVariable+" and OUTBOX_BACKFILL")
	return Advice{
		What: "the relay publishes no old rows, so those written between the poller's stop and the relay's first start would be lost",
		Steps: []string{
			"With a pause: stop the writers, let the poller finish, stop it, and start the relay. Resume the writers once the relay is streaming.",
			"Without a pause: " + strings.Join(changes, ", ") + ", and run init again, for mark with a backfill. " + markSentRows,
			cursorPage,
		},
	}
}
