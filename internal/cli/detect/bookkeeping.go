package detect

// This file is for columns that are named like a poller's bookkeeping, and whose values are in its messages all the same.

import (
	"slices"
	"strings"
)

// mayBeSent reports whether the pairs can outweigh a name such as attempt. One plain value can be in all messages by chance, so it
// counts only under the column's name. A column that only the paired rows have is filled by the poller, and would be empty for the relay.
func (s *survey) mayBeSent(c *column) bool {
	paired := listValues(rowsOf(s.pairs), c)
	isFilledByPoller := !slices.Contains(paired, "") && slices.Contains(listValues(s.rows, c), "")
	hasItsName := slices.ContainsFunc(slices.Concat(s.listMemberNames(), s.listHeaderNames()), func(name string) bool {
		return strings.HasSuffix(simplifyName(name), simplifyName(c.Name))
	})
	return !isFilledByPoller && (len(paired) > 1 || hasItsName || c.holdsJSON())
}

// listSentBookkeeping returns the columns that are part of the message although the poller may be their writer.
func (s *survey) listSentBookkeeping() []*column {
	return filter(s.table.Columns, func(c *column) bool {
		return bookkeepingNames.has(c.Name) && s.isUsed(c) && (s.roles[c] == "" || s.roles[c] == subjectVariable)
	})
}

func (s *survey) warnOfSentBookkeeping() {
	if found := s.listSentBookkeeping(); len(found) > 0 {
		s.warn("the relay never writes %s. If the poller changes such a column before it sends a row, consumers will get the application's value instead",
			listColumns(found))
	}
}

// compareCounters finds a difference that no pair shows, since the poller has updated the paired rows: a counter that begins at 0,
// and is higher in every message.
func (s *survey) compareCounters(result *Comparison) {
	if len(s.pairs) == 0 {
		return
	}
	for _, c := range s.listSentBookkeeping() {
		beginsAtZero := c.Default == "0" || slices.Contains(listValues(s.rows, c), "0")
		if beginsAtZero && s.explainsAll(func(m *message) bool { return m.row[c] != "0" }) {
			result.add(s.pairs[0], difference{kind: "the poller seems to raise " + c.SQL + " before it sends a row, and the relay sends 0",
				remedy: "If only the poller writes that column, put the constant 1 in its place, as in 1:" + plainName(c) + ". If the application sets it, keep it."})
		}
	}
}
