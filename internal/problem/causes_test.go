package problem

import "testing"

func TestLockDoesNotExplainAnotherTablesRefusal(t *testing.T) {
	lock := Problem{Kind: TableLocked, What: `table "a"."box" is locked (ShareLock) by process 1; table "b"."box" is locked (ShareLock) by process 2`}
	for _, kind := range []*Kind{RowsUnreadable, TableUnavailable} {
		for table, want := range map[string]int{`"a"."box"`: 1, `"b"."box"`: 1, `"c"."box"`: 2} {
			// status gets the relay's problems as JSON, which has no subject.
			reported := fromAttrs(kind, "", []any{"table", table, "error", "refused"})
			if groups := GroupByCause([]Problem{lock, reported}); len(groups) != want {
				t.Errorf("%s of %s: %d groups, want %d", kind.Name, table, len(groups), want)
			}
		}
	}
}
