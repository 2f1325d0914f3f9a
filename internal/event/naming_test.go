package event

import "testing"

// What Name makes, CutTable splits, whatever is in the names and the id.
func TestNaming(t *testing.T) {
	first, other := Naming{Prefix: `"public"."events":`, First: true}, Naming{Prefix: `"a "".b"."ev:ents":`}
	for _, c := range []struct {
		naming Naming
		id     string
		named  bool
	}{
		{Naming{}, "1", false}, {Naming{}, `"x"."y":1`, false},
		{first, "event_01", false}, {first, `"x"."y":1`, true}, {first, `"`, true}, {first, "", false},
		{other, "event_01", true}, {other, `"x"."y":1`, true}, {other, "", true},
	} {
		name := c.naming.Name(c.id)
		if (name != c.id) != c.named {
			t.Errorf("%+v names %q %q", c.naming, c.id, name)
		}
		if c.naming == (Naming{}) {
			continue
		}
		if of := TableOf(name, TableName{"public", "events"}); c.naming == other && of != (TableName{`a ".b`, "ev:ents"}) || c.naming == first && of != (TableName{"public", "events"}) {
			t.Errorf("%q comes from %+v", name, of)
		}
		prefix, own := CutTable(name)
		if own != c.id || (prefix == c.naming.Prefix) != c.named {
			t.Errorf("%q is split into %q and %q", name, prefix, own)
		}
	}
	for _, id := range []string{"", "x", `"`, `"a`, `"a"`, `"a".`, `"a"."b`, `"a"."b"`, `"a"."b"x:`, `"a":"b"`, `""`, `"""."b":`} {
		if prefix, own := CutTable(id); prefix != "" || own != id {
			t.Errorf("%q is split into %q and %q", id, prefix, own)
		}
	}
}
