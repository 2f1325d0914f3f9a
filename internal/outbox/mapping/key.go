package mapping

import (
	"slices"
	"strconv"
)

// Outside its table, an id is text. Its key is the same id in the type of the index that finds it: the column's own
// for a table that is used as it is, and text for a managed one, where migrate has created such an index.

// ID returns the row's id as text.
func (t Table) ID() string { return t.column("id") + "::text" }

// Key returns the indexed expression.
func (t Table) Key() string {
	if t.Columns.AsIs {
		return t.column("id")
	}
	return t.ID()
}

// KeyType returns the type to compare Key with.
func (t Table) KeyType() string {
	if t.Columns.AsIs {
		return WidestType(t.typeOf("id"))
	}
	return "text"
}

// WidestType returns a type that can use an index of this type, and still can after the column is widened.
func WidestType(kind string) string {
	switch {
	case slices.Contains(IntegerTypes, kind):
		return "bigint"
	case kind == "uuid":
		return kind
	case kind == "character":
		return "bpchar"
	}
	return "text"
}

// IsAmong returns the condition that the row has one of an array of ids, which come from rows or from Argument.
func (t Table) IsAmong(ids string) string { return t.HasKeyIn(ids + "::text[]::" + t.KeyType() + "[]") }

// HasKeyIn is IsAmong for an array of keys. Without an index, IS TRUE has Postgres hash them, and not plan a join.
func (t Table) HasKeyIn(keys string) string {
	if t.Unindexed {
		return "(" + t.Key() + " in (select unnest(" + keys + "))) is true"
	}
	return t.Key() + " = any (" + keys + ")"
}

// Address returns the value by which a statement finds a row again fastest after it has locked the row.
func (t Table) Address() string {
	if t.NoCTID {
		return t.Key()
	}
	return "e.ctid"
}

// HasAddressIn returns the condition that the row is at one of an array of addresses.
func (t Table) HasAddressIn(addresses string) string {
	if t.NoCTID {
		return t.HasKeyIn(addresses)
	}
	return "e.ctid = any (" + addresses + ") and " + t.IsAddressable()
}

// IsAddressable returns the condition that Address identifies the row. The table can get a child at any time, whose
// rows have the same ctids as its own.
func (t Table) IsAddressable() string {
	if t.NoCTID {
		return "true"
	}
	return "e.tableoid = " + t.regclass()
}

// Argument returns ids as an argument for IsAmong. An id that no row can have becomes null: ids also come from people
// and from other publishers' messages, and a failed cast would end the statement.
func (t Table) Argument(ids ...string) any {
	kind := t.KeyType()
	if !slices.ContainsFunc(ids, func(id string) bool { return !isPrinted(id, kind) }) {
		return ids
	}
	valid := make([]*string, len(ids))
	for i, id := range ids {
		if isPrinted(id, kind) {
			valid[i] = &id
		}
	}
	return valid
}

// ToKey returns the key for an id in SQL, or null if the id column can't have that id. A recorded id can be from the time of another
// OUTBOX_COLUMN_ID, and a failed cast would end the statement.
func (t Table) ToKey(id string) string {
	key := id + "::" + t.KeyType()
	switch t.KeyType() {
	case "bigint":
		return "case when " + id + " !~ '^-?[0-9]{1,19}$' then null when " + id + "::numeric between -9223372036854775808 and 9223372036854775807 then " + key + " end"
	case "uuid":
		return "case when " + id + " ~ '^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$' then " + key + " end"
	}
	return key
}

// isPrinted reports whether a value of this type has exactly this text.
func isPrinted(id, kind string) bool {
	switch kind {
	case "bigint":
		var room [20]byte
		n, _ := strconv.ParseInt(id, 10, 64)
		return string(strconv.AppendInt(room[:0], n, 10)) == id
	case "uuid":
		return isUUID(id)
	case "bpchar":
		return id == "" || id[len(id)-1] != ' '
	}
	return true
}

func isUUID(id string) bool {
	for i, c := range []byte(id) {
		isDigit := '0' <= c && c <= '9' || 'a' <= c && c <= 'f'
		if wantsDash := i == 8 || i == 13 || i == 18 || i == 23; wantsDash && c != '-' || !wantsDash && !isDigit {
			return false
		}
	}
	return len(id) == 36
}

// Find returns a subquery for LATERAL, up to the end of its condition, that selects columns of the row with a key.
// ids has all that the statement looks for: without an index, the table is read once for them together.
func (t Table) Find(columns, key, ids string) string {
	if t.Unindexed {
		return "with wanted as materialized (select " + t.WholeRow() + " from " + t.Name + " e where " + t.IsAmong(ids) + ") select " + columns + " from wanted e where " + t.Key() + " = " + key
	}
	return "select " + columns + " from " + t.Name + " e where " + t.Key() + " = " + key
}
