package verify

import (
	"fmt"
	"os"
	"strconv"
	"testing"
)

func TestSecondMessageOfAnID(t *testing.T) {
	first := entry{id: "7", kind: message, payload: 1, created: 10, order: 100}
	for name, test := range map[string]struct {
		row, second entry
		want        string // the counts of twice, foreign and without a row
	}{
		"a copy":                 {entry{payload: 1, created: 10}, entry{payload: 1, created: 10, order: 100}, "1 0 0"},
		"a backfill repeats it":  {entry{payload: 1, created: 10}, entry{payload: 1, created: 10}, "1 0 0"},
		"a retry":                {entry{payload: 1, created: 10, attempts: 1}, entry{payload: 1, created: 10, order: 200}, "0 0 0"},
		"a replay":               {entry{payload: 1, created: 10}, entry{payload: 1, created: 10, order: 200, flags: isReplay}, "0 0 0"},
		"id and LSN recur":       {entry{payload: 2, created: 20}, entry{payload: 2, created: 20, order: 100}, "0 0 1"},
		"another outbox's event": {entry{payload: 1, created: 10}, entry{payload: 2, order: 100, flags: hasOtherOrigin}, "0 1 0"},
	} {
		r := Report{NotJudged: map[Doubt]int64{}}
		j := joiner{report: &r, horizon: &horizon{}, isSelected: func(int64) bool { return true }, suspect: func(e entry) error { return fmt.Errorf("suspects %+v", e) }}
		test.row.id = "7"
		test.second.id = "7"
		test.second.kind = message
		for _, e := range []entry{test.row, first, test.second, {id: "8"}} {
			if err := j.add(e); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		if got := fmt.Sprint(r.Twice.Count, r.Foreign.Count, r.NotJudged[WithoutRow]); got != test.want {
			t.Errorf("%s: %s, want %s", name, got, test.want)
		}
	}
}

func TestSorterSpillsToDisk(t *testing.T) {
	makeEntry := func(n int64) entry {
		return entry{id: strconv.FormatInt(n, 10), kind: message, flags: isReplay, sequence: 3, payload: 4, created: n, order: -n, attempts: 5, doubt: Removed}
	}
	sortAll := func() (seen int64, err error) {
		s := startSorter(t.Context())
		defer s.close()
		for n := int64(2 * sortedInMemory); n > 0; n-- {
			if err := s.add(makeEntry(n), 0); err != nil {
				return 0, err
			}
		}
		err = s.drain(func(e entry) error {
			seen++
			if e != makeEntry(seen) {
				return fmt.Errorf("entry %d is %+v", seen, e)
			}
			return nil
		})
		return seen, err
	}
	t.Setenv("TMPDIR", t.TempDir())
	if seen, err := sortAll(); err != nil || seen != 2*sortedInMemory {
		t.Errorf("%d entries: %v", seen, err)
	}
	if left, _ := os.ReadDir(os.TempDir()); len(left) > 0 {
		t.Errorf("files are left: %v", left)
	}
}
