package outbox

import (
	"slices"
	"testing"
)

// Every id comes back from its part, also one of a table that the relay no longer has: such ids can be left in a batch or among
// the leftovers.
func TestParts(t *testing.T) {
	table := Table{Schema: "public", Name: "events"}.WithTables([]Table{{Schema: "a", Name: "b"}})
	ids := []string{"1", `"a"."b":1`, `"gone"."events":1`, "", `"public"."events":"2`, `"public"."events":4`, `"gone"."events":2`, "3"}
	var back []string
	for _, part := range table.Parts(ids) {
		for _, id := range part.IDs {
			back = append(back, part.Known(id))
		}
	}
	slices.Sort(back)
	slices.Sort(ids)
	if !slices.Equal(back, ids) {
		t.Errorf("%q came back as %q", ids, back)
	}
}
