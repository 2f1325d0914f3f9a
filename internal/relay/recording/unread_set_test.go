package recording

import (
	"strconv"
	"testing"
)

func TestUnreadSetIsBoundedAndSaysSo(t *testing.T) {
	const oid = 1
	for name, c := range map[string]struct {
		inserts                    int
		isRestarted, staysOnRecord bool
	}{
		"few":                        {inserts: 500},
		"few, and a restart":         {inserts: 500, isRestarted: true},
		"beyond the record":          {inserts: 5000},
		"beyond it, and a restart":   {inserts: 5000, isRestarted: true, staysOnRecord: true},
		"beyond the limit of memory": {inserts: 400_000, staysOnRecord: true},
	} {
		s := newUnreadSet(nil)
		var ids []string
		writes := 0
		for i := range c.inserts {
			ids = append(ids, strconv.Itoa(i))
			s.add(oid, "events", ids[i])
			if s.isDirty {
				writes++
				s.noteStored(s.summarize())
			}
		}
		if writes < 500 || writes > 1200 {
			t.Errorf("%s: %d inserts take %d writes", name, c.inserts, writes)
		}
		if c.isRestarted {
			s = newUnreadSet(s.stored)
		}
		s.remove(oid, ids)
		if _, isOnRecord := s.summarize()[oid]; isOnRecord != c.staysOnRecord || s.bytes != 0 || !s.isDirty {
			t.Errorf("%s: after all rows have arrived, the set is %+v", name, s.summarize())
		}
	}
}
